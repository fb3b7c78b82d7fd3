// Feeds the Counting applications of streams.py with 100 numbers per second, and reads their committed output.
//
// For each line on standard input, it prints how many milliseconds each application took to commit the next ten
// numbers. These end in different digits, so they pass through every task that has input.
//
// Usage: StreamsDriver BOOTSTRAP INPUT OUTPUT...

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class StreamsDriver {
    static final long TIMEOUT_MS = 90_000;
    static final AtomicLong nextInput = new AtomicLong();
    // The last committed number for each output topic and last digit.
    static final Map<String, Long> latest = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        List<String> outputs = List.of(arguments).subList(2, arguments.length);
        new Thread(() -> produce(arguments[0], arguments[1])).start();
        new Thread(() -> consume(arguments[0], outputs)).start();
        var requests = new BufferedReader(new InputStreamReader(System.in));
        while (requests.readLine() != null) {
            System.out.println(measure(outputs));
        }
        System.exit(0);
    }

    static String measure(List<String> outputs) {
        long first = nextInput.get();
        long start = System.nanoTime();
        var times = new TreeMap<Integer, Long>();
        while (times.size() < outputs.size()) {
            LockSupport.parkNanos(2_000_000);
            long elapsedMs = (System.nanoTime() - start) / 1_000_000;
            if (elapsedMs > TIMEOUT_MS) {
                System.err.println("timed out waiting for number " + first + "; the output has reached " + latest);
                System.exit(1);
            }
            for (int index = 0; index < outputs.size(); index++) {
                String topic = outputs.get(index);
                if (IntStream.range(0, 10).allMatch(digit -> latest.getOrDefault(topic + " " + digit, -1L) >= first)) {
                    times.putIfAbsent(index, elapsedMs);
                }
            }
        }
        return times.values().stream().map(String::valueOf).collect(Collectors.joining(" "));
    }

    static void produce(String bootstrap, String topic) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        while (true) {
            long number = nextInput.getAndIncrement();
            producer.send(new ProducerRecord<>(topic, String.valueOf(number % 10), String.valueOf(number)));
            LockSupport.parkNanos(10_000_000);
        }
    }

    // The consumer has no group, so it does not depend on the coordinator.
    static void consume(String bootstrap, List<String> topics) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", bootstrap, "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        var partitions = new ArrayList<TopicPartition>();
        for (String topic : topics) {
            // The broker that responds may not know a new topic yet.
            while (consumer.partitionsFor(topic).isEmpty()) {
                LockSupport.parkNanos(100_000_000);
            }
            consumer.partitionsFor(topic).forEach(it -> partitions.add(new TopicPartition(topic, it.partition())));
        }
        consumer.assign(partitions);
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                latest.put(record.topic() + " " + record.key(), Long.parseLong(record.value()));
            }
        }
    }
}
