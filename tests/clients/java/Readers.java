// Runs the members of a consumer group, which read a topic and commit their offsets synchronously. Prints a line for
// each record, commit and error. Exits when standard input is closed.
//
// Usage: Readers PROTOCOL BOOTSTRAP TOPIC MEMBERS

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Readers {
    private static volatile boolean stopped = false;

    public static void main(String[] arguments) throws Exception {
        String protocol = arguments[0];
        Map<String, Object> settings = Map.of("group.protocol", protocol, "group.id", protocol,
                "bootstrap.servers", arguments[1], "auto.offset.reset", "earliest", "enable.auto.commit", "false");
        for (int number = 0; number < Integer.parseInt(arguments[3]); number++) {
            int member = number;
            new Thread(() -> read(member, settings, arguments[2])).start();
        }
        while (System.in.read() >= 0) {}
        stopped = true;
    }

    private static void read(int member, Map<String, Object> settings, String topic) {
        boolean isDone = false;
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (!stopped) {
                var records = consumer.poll(Duration.ofMillis(100));
                records.forEach(record -> report(member,
                        "found " + record.value().trim() + " " + record.partition() + " " + record.offset()));
                if (records.isEmpty()) {
                    continue;
                }
                consumer.commitSync();
                report(member, "committed");
            }
            consumer.commitSync();
            isDone = true;
        } catch (RuntimeException error) {
            // Ignore errors from close(), which can throw if partitions are being assigned at the same time.
            if (!isDone) {
                report(member, "failed " + error);
            }
        }
    }

    private static void report(int member, String event) {
        synchronized (System.out) {
            System.out.println(member + " " + event);
            System.out.flush();
        }
    }
}
