// Copies a topic in transactions that also commit the consumer group's offsets. Runs until it is killed or gets an
// error. Every fifth transaction is deliberately aborted and retried. (The copier in Kafka's own tests is not used,
// because it only copies the records that existed when it started.)
//
// Usage: Copy.java BOOTSTRAP INPUT OUTPUT

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

public class Copy {
    public static void main(String[] args) {
        Map<String, Object> consumerConfig = Map.of("bootstrap.servers", args[0], "group.id", "java",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false,
            "max.poll.records", 5000);
        Map<String, Object> producerConfig = Map.of("bootstrap.servers", args[0], "transactional.id", "java");
        var consumer = new KafkaConsumer<>(consumerConfig, new StringDeserializer(), new StringDeserializer());
        var producer = new KafkaProducer<>(producerConfig, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        consumer.subscribe(List.of(args[1]));
        for (long attempt = 1; ; attempt++) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) continue;
            Runnable write = () -> {
                producer.beginTransaction();
                records.forEach(record -> producer.send(new ProducerRecord<>(args[2], record.value())));
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            };
            if (attempt % 5 == 0) {
                write.run();
                producer.flush();
                producer.abortTransaction();
            }
            write.run();
            producer.commitTransaction();
        }
    }
}
