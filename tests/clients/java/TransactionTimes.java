// How long a transaction of one record and one offset takes, with three replicas. Against any cluster:
// tests/clients/kafka-tools.sh tests/clients/java/TransactionTimes.java BOOTSTRAP SECONDS PAUSE_MS
//
// The first half of the time warms up. Without a pause, each transaction has to wait for the markers of the last.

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
            long begun = System.nanoTime();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name, "one"));
            producer.sendOffsetsToTransaction(Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(offset)), group);
            producer.commitTransaction();
            if (begun > warm) {
                times.add((System.nanoTime() - begun) / 1e6);
            }
            Thread.sleep(Long.parseLong(arguments[2]));
        }
        Collections.sort(times);
        System.out.printf("%d transactions: median %.2f ms, 99 %% %.2f ms%n", times.size(),
                times.get(times.size() / 2), times.get(times.size() * 99 / 100));
        System.exit(0);
    }
}
