// Measures the latency of a transaction with one record and one offset, at replication factor 3. Works with any Kafka
// cluster:
// tests/clients/kafka-tools.sh tests/clients/java/TransactionTimes.java BOOTSTRAP SECONDS PAUSE_MS
//
// The first half of the run is a warm-up. Without a pause, each transaction waits for the markers of the previous one.

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class TransactionTimes {
    public static void main(String[] arguments) throws Exception {
        String name = "transactions-" + UUID.randomUUID();
        Map<String, Object> settings =
                Map.of("bootstrap.servers", arguments[0], "transactional.id", name, "group.id", name);
        Admin.create(settings).createTopics(List.of(new NewTopic(name, 1, (short) 3))).all().get();
        var group = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer()).groupMetadata();
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        long half = Long.parseLong(arguments[1]) * 500_000_000, warm = System.nanoTime() + half;
        var times = new ArrayList<Double>();
        for (long offset = 0; System.nanoTime() < warm + half; offset++) {
            long started = System.nanoTime();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name, "one"));
            producer.sendOffsetsToTransaction(Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(offset)), group);
            producer.commitTransaction();
            if (started > warm) {
                times.add((System.nanoTime() - started) / 1e6);
            }
            Thread.sleep(Long.parseLong(arguments[2]));
        }
        Collections.sort(times);
        System.out.printf("%d transactions: median %.2f ms, 99 %% %.2f ms%n", times.size(),
                times.get(times.size() / 2), times.get(times.size() * 99 / 100));
        System.exit(0);
    }
}
