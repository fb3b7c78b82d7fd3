// Runs members of a share group with Kafka's Java client, which accept every record. The output is that of
// `go/queue.go`.
//
// Usage: Queue BOOTSTRAP TOPIC GROUP MEMBERS

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class Queue {
    private static volatile boolean isStopped;

    public static void main(String[] arguments) throws Exception {
        var pool = Executors.newCachedThreadPool();
        var members = new ArrayList<Future<?>>();
        for (int member = 0; member < Integer.parseInt(arguments[3]); member++) {
            members.add(pool.submit(() -> work(arguments[0], arguments[1], arguments[2])));
        }
        System.in.readAllBytes();
        isStopped = true;
        pool.shutdown();
        for (var member : members) {
            member.get();
        }
    }

    private static void work(String bootstrap, String topic, String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group);
        var bytes = new ByteArrayDeserializer();
        try (var member = new KafkaShareConsumer<>(settings, bytes, bytes)) {
            member.subscribe(List.of(topic));
            while (!isStopped) {
                var records = member.poll(Duration.ofMillis(100));
                records.partitions().forEach(partition -> report("received", records.records(partition)));
                member.commitSync().forEach((partition, error) -> {
                    if (error.isEmpty()) {
                        report("confirmed", records.records(partition.topicPartition()));
                    }
                });
            }
        }
    }

    private static void report(String event, List<ConsumerRecord<byte[], byte[]>> records) {
        for (int first = 0, at = 0; at < records.size(); at++) {
            var record = records.get(at);
            if (at + 1 == records.size() || records.get(at + 1).offset() != record.offset() + 1) {
                long firstOffset = records.get(first).offset();
                System.out.println(event + " " + record.partition() + " " + firstOffset + " " + record.offset());
                first = at + 1;
            }
        }
    }
}
