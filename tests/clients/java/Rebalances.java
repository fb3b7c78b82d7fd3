// How long a group of 50 members over 500 partitions takes when one more joins, or leaves. Against any cluster:
// tests/clients/kafka-tools.sh tests/clients/java/Rebalances.java BOOTSTRAP classic|consumer
//
// Each partition has one record and nothing is committed, so whoever is given a partition consumes it anew. Fetches
// wait 100 ms at most, as where records keep coming: a member reads a new partition only with its next fetch.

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

    static void measure(String what, int members, Runnable change) throws InterruptedException {
        long begun = System.currentTimeMillis();
        lastRevoked = begun;
        change.run();
        while (!isShared(members)) {
            Thread.sleep(5);
        }
        System.out.printf("%s: last revoked after %d ms, all assigned after %d, all consumed after %d%n", what,
                lastRevoked - begun, lastAssigned - begun, System.currentTimeMillis() - begun);
    }

    static boolean isShared(int members) {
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
            } catch (WakeupException leaves) {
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
