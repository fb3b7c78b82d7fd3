// Generates open-loop load with the Java producer's default settings. Sends numbered records at a fixed interval,
// round-robin across the partitions. Prints a line when a record is sent, and when it is acknowledged or fails. Exits
// when standard input is closed.
//
// Usage: Load BOOTSTRAP TOPIC PARTITIONS INTERVAL_MS BYTES

import java.io.IOException;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Load {
    private static volatile boolean stopped = false;

    public static void main(String[] arguments) throws IOException {
        String topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]);
        long interval = TimeUnit.MILLISECONDS.toNanos(Long.parseLong(arguments[3]));
        String format = "%-" + arguments[4] + "d";
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        Thread watcher = new Thread(Load::waitForEndOfInput);
        watcher.setDaemon(true);
        watcher.start();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            long start = System.nanoTime();
            for (long number = 0; !stopped; number++) {
                LockSupport.parkNanos(start + number * interval - System.nanoTime());
                String value = String.format(format, number);
                send(producer, number, new ProducerRecord<>(topic, (int) (number % partitions), null, value));
            }
        }
    }

    private static void send(KafkaProducer<String, String> producer, long number, ProducerRecord<String, String> record) {
        report("sent " + number);
        producer.send(record, (metadata, error) -> {
            if (error == null) {
                report("acked " + number + " " + metadata.partition() + " " + metadata.offset());
            } else {
                report("failed " + number + " " + error);
            }
        });
    }

    private static void report(String line) {
        synchronized (System.out) {
            System.out.println(line);
            System.out.flush();
        }
    }

    private static void waitForEndOfInput() {
        try {
            while (System.in.read() >= 0) {}
        } catch (IOException closed) {
            // Treat a read error as the end of the input.
        }
        stopped = true;
    }
}
