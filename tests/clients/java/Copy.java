// Copies a topic in transactions, which hold the offsets of its group too, until it is ended or hears an error.
// Every fifth attempt is aborted for no reason. (The copier of Kafka's tests ends with what was there at its start.)
//
// Usage: Copy.java BOOTSTRAP INPUT OUTPUT

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

public class Copy {
    public static void main(String[] args) {
        Map<String, Object> reading = Map.of("bootstrap.servers", args[0], "group.id", "java",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false,
            "max.poll.records", 5000);
        Map<String, Object> writing = Map.of("bootstrap.servers", args[0], "transactional.id", "java");
        var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer());
        var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer());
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
