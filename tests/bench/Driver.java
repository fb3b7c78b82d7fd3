// The Java clients of compare.py. One process runs all measurements, so that its code is compiled only once.
//
// Each line of standard input is a command, and the driver responds with one line. It exits if a command fails.
//
//   create BOOTSTRAP TOPIC PARTITIONS REPLICAS   creates a topic, and waits until every partition accepts a record
//   delete BOOTSTRAP TOPIC                       deletes a topic
//   first BOOTSTRAP TOPIC                        creates a topic, and returns the time when a new group had its record
//   produce ARGUMENTS…                           runs kafka-producer-perf-test, and returns its summary
//   consume ARGUMENTS…                           runs kafka-consumer-perf-test, and returns its summary
//   acknowledge BOOTSTRAP TOPIC RATE SECONDS     measures the time until records are acknowledged
//   deliver BOOTSTRAP TOPIC RATE SECONDS         measures the time until a consumer receives them
//   failover BOOTSTRAP TOPIC PID                 kills a process, and measures the longest gap in acknowledgements
//   sustain BOOTSTRAP TOPIC RATE SECONDS RECORD_BYTES CATCH_UP
//                                                measures both times, optionally with a consumer of old records

import java.io.*;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.tools.*;

public class Driver {
    static final long SECOND = 1_000_000_000;
    static final int RECORD_BYTES = 1000;
    static final PrintStream RESPONSES = System.out;

    public static void main(String[] arguments) {
        try {
            for (var commands = new Scanner(System.in); commands.hasNextLine(); ) {
                RESPONSES.println(run(commands.nextLine().split(" ")));
                System.gc(); // makes a collection during the next measurement unlikely
            }
        } catch (Throwable error) {
            RESPONSES.println("error: " + error.toString().replace('\n', ' '));
            error.printStackTrace();
        }
        System.exit(0);
    }

    static String run(String[] words) throws Exception {
        String[] arguments = Arrays.copyOfRange(words, 1, words.length);
        String bootstrap = words[1], topic = words[2];
        var output = new ByteArrayOutputStream();
        System.setOut(new PrintStream(output));
        switch (words[0]) {
            case "create" -> create(bootstrap, topic, Integer.parseInt(words[3]), Short.parseShort(words[4]));
            case "delete" -> delete(bootstrap, topic);
            case "first" -> firstRecord(bootstrap, topic);
            case "produce" -> ProducerPerformance.main(arguments);
            case "consume" -> ConsumerPerformance.main(arguments);
            case "acknowledge" -> acknowledge(bootstrap, topic, Long.parseLong(words[3]), Long.parseLong(words[4]));
            case "deliver" -> deliver(bootstrap, topic, Long.parseLong(words[3]), Long.parseLong(words[4]));
            case "failover" -> failover(bootstrap, topic, Long.parseLong(words[3]));
            case "sustain" -> sustain(bootstrap, topic, Long.parseLong(words[3]), Long.parseLong(words[4]),
                    Integer.parseInt(words[5]), Boolean.parseBoolean(words[6]));
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        }
        return output.toString().lines().reduce("done", (previous, last) -> last);
    }

    static KafkaProducer<byte[], byte[]> producer(String bootstrap, boolean idempotent) {
        Map<String, Object> settings =
                Map.of("bootstrap.servers", bootstrap, "linger.ms", 0, "enable.idempotence", idempotent);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    static void create(String bootstrap, String topic, int partitions, short replicas) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
                var producer = producer(bootstrap, false)) {
            admin.createTopics(List.of(new NewTopic(topic, partitions, replicas))).all().get();
            var results = new ArrayList<Future<RecordMetadata>>();
            for (int partition = 0; partition < partitions; partition++) {
                results.add(producer.send(new ProducerRecord<>(topic, partition, null, new byte[0])));
            }
            for (var result : results) {
                result.get();
            }
        }
    }

    static void firstRecord(String bootstrap, String topic) throws Exception {
        create(bootstrap, topic, 1, (short) 1);
        Map<String, Object> settings =
                Map.of("bootstrap.servers", bootstrap, "group.id", topic, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic));
            if (consumer.poll(Duration.ofSeconds(60)).isEmpty()) {
                throw new TimeoutException("the group received no record");
            }
            // Closing the consumer takes time that is not part of the measurement.
            System.out.println(System.currentTimeMillis());
        }
    }

    static void delete(String bootstrap, String topic) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.deleteTopics(List.of(topic)).all().get();
        }
    }

    /** Sends records on a fixed schedule. Each value starts with the time at which the record was due. */
    static class OpenLoop implements AutoCloseable {
        interface Listener {
            void acknowledged(int partition, long due);
        }

        final KafkaProducer<byte[], byte[]> producer;
        final String topic;
        final int partitions;
        final long start;
        final byte[] value;
        volatile Exception failure;
        long sent;
        long deadline = Long.MAX_VALUE; // nothing is sent after this time, even if it was due earlier

        OpenLoop(String bootstrap, String topic) {
            this(producer(bootstrap, true), topic, RECORD_BYTES);
        }

        OpenLoop(KafkaProducer<byte[], byte[]> producer, String topic, int recordBytes) {
            this.producer = producer;
            this.topic = topic;
            value = new byte[recordBytes];
            partitions = producer.partitionsFor(topic).size();
            new Random(1).nextBytes(value);
            start = System.nanoTime();
        }

        /**
         * Sends the records that are due before `end`, to the partitions in turn. A stall does not move the schedule,
         * so it counts against every record that it delays. With a rate of 0, the method sends as fast as it can.
         */
        void sendUntil(long end, long rate, Listener listener) {
            for (; ; sent++) {
                long due = rate == 0 ? System.nanoTime() : start + sent * SECOND / rate;
                if (due >= end || System.nanoTime() >= deadline) {
                    return;
                }
                while (System.nanoTime() < due) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                int partition = (int) (sent % partitions);
                ByteBuffer.wrap(value).putLong(due);
                producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
                    if (error == null) {
                        listener.acknowledged(partition, due);
                    } else {
                        failure = error;
                    }
                });
            }
        }

        @Override
        public void close() throws Exception {
            producer.close();
            if (failure != null) {
                throw failure;
            }
        }
    }

    /** The latencies of the records that were due after the first second, in which the clients connect. */
    static class Latencies {
        final Histogram histogram = new Histogram(600 * SECOND, 3);
        final long start, end;
        long completedInTime;

        Latencies(OpenLoop load, long seconds) {
            start = load.start + SECOND;
            end = start + seconds * SECOND;
        }

        void record(long due) {
            long now = System.nanoTime();
            if (due >= start) {
                histogram.recordValue(now - due);
            }
            completedInTime += now >= start && now < end ? 1 : 0;
        }

        void print() {
            System.out.println(toJson());
        }

        String toJson() {
            return String.format(Locale.ROOT, "{\"rate\": %d, \"p50\": %f, \"p99\": %f, \"p999\": %f}",
                    completedInTime * SECOND / (end - start), histogram.getValueAtPercentile(50) / 1e6,
                    histogram.getValueAtPercentile(99) / 1e6, histogram.getValueAtPercentile(99.9) / 1e6);
        }
    }

    static void acknowledge(String bootstrap, String topic, long rate, long seconds) throws Exception {
        var load = new OpenLoop(bootstrap, topic);
        var latencies = new Latencies(load, seconds);
        try (load) {
            load.sendUntil(latencies.end, rate, (partition, due) -> latencies.record(due));
        }
        latencies.print();
    }

    static void deliver(String bootstrap, String topic, long rate, long seconds) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partitions = consumer.partitionsFor(topic).stream();
            consumer.assign(partitions.map(it -> new TopicPartition(topic, it.partition())).toList());
            consumer.assignment().forEach(consumer::position); // skips the records that `create` wrote
            var load = new OpenLoop(bootstrap, topic);
            var latencies = new Latencies(load, seconds);
            var sent = new FutureTask<>(() -> {
                try (load) {
                    load.sendUntil(latencies.end, rate, (partition, due) -> {});
                }
                return load.sent;
            });
            new Thread(sent).start();
            for (long received = 0; !sent.isDone() || received < sent.get(); ) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    latencies.record(ByteBuffer.wrap(record.value()).getLong());
                    received++;
                }
            }
            latencies.print();
        }
    }

    /** Returns a consumer of all partitions, which continues at the start of a log if retention overtakes it. */
    static KafkaConsumer<byte[], byte[]> assignedConsumer(String bootstrap, String topic) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", "earliest",
                "check.crcs", false, "receive.buffer.bytes", -1);
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = consumer.partitionsFor(topic).stream();
        consumer.assign(partitions.map(it -> new TopicPartition(topic, it.partition())).toList());
        return consumer;
    }

    static long sum(Map<TopicPartition, Long> offsets) {
        return offsets.values().stream().mapToLong(Long::longValue).sum();
    }

    /** Reads the logs from their start to their present end, again and again until `end`. Returns the bytes read. */
    static long catchUp(String bootstrap, String topic, long end) {
        long bytes = 0;
        try (var consumer = assignedConsumer(bootstrap, topic)) {
            var partitions = consumer.assignment();
            while (System.nanoTime() < end) {
                var targets = consumer.endOffsets(partitions);
                consumer.seekToBeginning(partitions);
                consumer.resume(partitions);
                while (System.nanoTime() < end && consumer.paused().size() < partitions.size()) {
                    for (var record : consumer.poll(Duration.ofMillis(100))) {
                        bytes += record.value().length;
                    }
                    consumer.pause(partitions.stream().filter(it -> consumer.position(it) >= targets.get(it)).toList());
                }
            }
        }
        return bytes;
    }

    static void sustain(String bootstrap, String topic, long rate, long seconds, int recordBytes, boolean withCatchUp)
            throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "linger.ms", 0, "batch.size", 256 << 10,
                "buffer.memory", 128 << 20, "send.buffer.bytes", -1);
        try (var tail = assignedConsumer(bootstrap, topic)) {
            var partitions = tail.assignment();
            long firstStart = sum(tail.beginningOffsets(partitions));
            var firstEnds = tail.endOffsets(partitions);
            firstEnds.forEach(tail::seek);

            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            var load = new OpenLoop(producer, topic, recordBytes);
            var acknowledged = new Latencies(load, seconds);
            var delivered = new Latencies(load, seconds);
            load.deadline = acknowledged.end + SECOND;
            var sent = new FutureTask<>(() -> {
                try (load) {
                    load.sendUntil(acknowledged.end, rate, (partition, due) -> acknowledged.record(due));
                }
                return load.sent;
            });
            var oldBytes = new FutureTask<>(() -> withCatchUp ? catchUp(bootstrap, topic, acknowledged.end) : 0);
            new Thread(sent).start();
            new Thread(oldBytes).start();

            // The positions decide when to stop, because retention can delete records that a slow tail has not read.
            long received = 0;
            long firstEnd = sum(firstEnds);
            while (!sent.isDone() || partitions.stream().mapToLong(tail::position).sum() < firstEnd + sent.get()) {
                for (var record : tail.poll(Duration.ofMillis(100))) {
                    delivered.record(ByteBuffer.wrap(record.value()).getLong());
                    received++;
                }
            }

            // Omitting the records that were due but never sent would make an overloaded server look faster.
            for (long unsent = load.sent; load.start + unsent * SECOND / rate < acknowledged.end; unsent++) {
                acknowledged.record(load.start + unsent * SECOND / rate);
                delivered.record(load.start + unsent * SECOND / rate);
            }
            long deleted = sum(tail.beginningOffsets(partitions)) - firstStart;
            System.out.printf(Locale.ROOT, "{\"producer\": %s, \"tail\": %s, \"sent\": %d, \"missed\": %d, "
                    + "\"deleted\": %d, \"catch_up_bytes\": %d, \"seconds\": %d}%n", acknowledged.toJson(),
                    delivered.toJson(), load.sent, load.sent - received, deleted, oldBytes.get(),
                    (acknowledged.end - load.start) / SECOND);
        }
    }

    static void failover(String bootstrap, String topic, long pid) throws Exception {
        var load = new OpenLoop(bootstrap, topic);
        var lastAcknowledged = new AtomicLongArray(load.partitions);
        var longestGap = new AtomicLong();
        long killTime = load.start + 2 * SECOND;
        OpenLoop.Listener listener = (partition, due) -> {
            long now = System.nanoTime(), previous = lastAcknowledged.getAndSet(partition, now);
            if (now > killTime) {
                longestGap.accumulateAndGet(now - Math.max(previous, load.start), Math::max);
            }
        };
        try (load) { // closing the producer waits until every record is acknowledged
            load.sendUntil(killTime, 1000, listener);
            ProcessHandle.of(pid).orElseThrow().destroyForcibly();
            load.sendUntil(killTime + 2 * SECOND, 1000, listener);
        }
        System.out.println(longestGap.get() / 1e9);
    }
}
