// Measures the rebalance time of a group with 50 members and 500 partitions when a member joins or leaves. Works with
// any Kafka cluster:
// tests/clients/kafka-tools.sh tests/clients/java/Rebalances.java BOOTSTRAP classic|consumer
//
// Each partition has one record and no offsets are committed, so every new owner of a partition consumes that record
// again. A member only reads a new partition with its next fetch, so fetches wait at most 100 ms, to mimic a busy
// topic.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.*;

public class Rebalances {
    static final int MEMBERS = 50, PARTITIONS = 500, ROUNDS = 5;
    static final String TOPIC = "rebalances-" + UUID.randomUUID();
    static final Map<Integer, Member> consumedBy = new ConcurrentHashMap<>();
    static volatile long lastRevoked, lastAssigned;

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> cluster = Map.of("bootstrap.servers", arguments[0]);
        Admin.create(cluster).createTopics(List.of(new NewTopic(TOPIC, PARTITIONS, (short) 1))).all().get();
        try (var producer = new KafkaProducer<>(cluster, new StringSerializer(), new StringSerializer())) {
            for (int partition = 0; partition < PARTITIONS; partition++) {
                producer.send(new ProducerRecord<>(TOPIC, partition, null, "one"));
            }
        }
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "group.protocol", arguments[1],
                "group.id", TOPIC, "fetch.max.wait.ms", "100", "enable.auto.commit", "false");
        for (int count = 0; count < MEMBERS; count++) {
            new Member(settings).start();
        }
        measure("all join", MEMBERS, () -> {});
        for (int round = 0; round < ROUNDS; round++) {
            var member = new Member(settings);
            measure("one joins", MEMBERS + 1, member::start);
            measure("one leaves", MEMBERS, member.consumer::wakeup);
        }
        System.exit(0);
    }

    static void measure(String label, int members, Runnable change) throws InterruptedException {
        long started = System.currentTimeMillis();
        lastRevoked = started;
        change.run();
        while (!isBalanced(members)) {
            Thread.sleep(5);
        }
        System.out.printf("%s: last revoked after %d ms, all assigned after %d, all consumed after %d%n", label,
                lastRevoked - started, lastAssigned - started, System.currentTimeMillis() - started);
    }

    static boolean isBalanced(int members) {
        var shares = new HashMap<Member, Integer>();
        var readers = List.copyOf(consumedBy.values());
        readers.forEach(member -> shares.merge(member, 1, Integer::sum));
        return readers.size() == PARTITIONS && shares.size() == members
                && Collections.min(shares.values()) >= PARTITIONS / members;
    }

    static class Member extends Thread implements ConsumerRebalanceListener {
        final KafkaConsumer<String, String> consumer;

        Member(Map<String, Object> settings) {
            consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        }

        public void run() {
            consumer.subscribe(List.of(TOPIC), this);
            try {
                while (true) {
                    consumer.poll(Duration.ofMillis(100)).forEach(record -> consumedBy.put(record.partition(), this));
                }
            } catch (WakeupException wakeup) {
                consumer.close();
            }
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            partitions.forEach(partition -> consumedBy.remove(partition.partition(), this));
            lastRevoked = System.currentTimeMillis();
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            partitions.forEach(partition -> consumer.seek(partition, 0));
            lastAssigned = System.currentTimeMillis();
        }
    }
}
