// Rejects and releases records in share groups with various dead-letter settings, and prints the records that arrive in
// the dead-letter topics. `dead_letters.txt` holds the output with Apache Kafka 4.4.0. Dohle's own headers are
// left out.
//
// Usage: DeadLetters BOOTSTRAP

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.apache.kafka.clients.consumer.AcknowledgeType.*;

import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

public class DeadLetters {
    private static final String NAME = "errors.deadletterqueue.topic.name";
    private static final String COPY = "errors.deadletterqueue.copy.record.enable";
    private static final Map<String, String> ENABLED = Map.of("errors.deadletterqueue.group.enable", "true");
    private static final int PARTITIONS = 3;
    private static final List<String> VALUES = List.of("accept", "reject", "release");

    private static String bootstrap;
    private static Admin admin;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        admin.createTopics(List.of(topic("jobs", PARTITIONS, Map.of()), topic("dlq.headers", 2, ENABLED),
                topic("dlq.copies", 1, ENABLED), topic("dlq.disabled", 1, Map.of()), topic("unprefixed", 1, ENABLED)))
                .all().get();
        produce();
        run("headers", "dlq.headers", false);
        run("copies", "dlq.copies", true);
        run("disabled", "dlq.disabled", false);
        run("unprefixed", "unprefixed", false);
        run("missing", "dlq.missing", false);
        System.out.println("internal name: " + alter(ConfigResource.Type.GROUP, "other", Map.of(NAME, "__dlq")));
        var creates = Map.of("errors.deadletterqueue.auto.create.topics.enable", "true");
        System.out.println("automatic creation: " + alter(ConfigResource.Type.BROKER, "", creates));
        run("created", "dlq.created", true);
        var created = new ConfigResource(ConfigResource.Type.TOPIC, "dlq.created");
        for (var entry : admin.describeConfigs(List.of(created)).all().get().get(created).entries()) {
            if (entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) {
                System.out.println("  " + entry.name() + "=" + entry.value());
            }
        }
        admin.close();
    }

    private static NewTopic topic(String name, int partitions, Map<String, String> configs) {
        return new NewTopic(name, partitions, (short) 1).configs(configs);
    }

    private static void produce() {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "compression.type", "lz4");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int partition = 0; partition < PARTITIONS; partition++) {
                for (String value : VALUES) {
                    var record = new ProducerRecord<>("jobs", partition, 1000L, "key", value);
                    record.headers().add("origin", "test".getBytes(UTF_8));
                    producer.send(record);
                }
            }
        }
    }

    private static String alter(ConfigResource.Type type, String name, Map<String, String> values) throws Exception {
        var operations = values.entrySet().stream()
                .map(it -> new AlterConfigOp(new ConfigEntry(it.getKey(), it.getValue()), AlterConfigOp.OpType.SET));
        try {
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(type, name), operations.toList())).all().get();
            return "accepted";
        } catch (ExecutionException error) {
            return error.getCause().getClass().getSimpleName();
        }
    }

    private static void run(String group, String topic, boolean copies) throws Exception {
        System.out.println(group + ": " + alter(ConfigResource.Type.GROUP, group, Map.of(NAME, topic, COPY, "" + copies,
                "share.auto.offset.reset", "earliest", "share.delivery.count.limit", "2")));
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group,
                "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", "50");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("jobs"));
            while (!isFinished(group)) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    consumer.acknowledge(record, valueOf(record.value().toUpperCase()));
                }
                consumer.commitSync();
            }
        }
        if (admin.listTopics().names().get().contains(topic)) {
            print(topic);
        }
    }

    private static boolean isFinished(String group) throws Exception {
        var offsets = admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())).all().get();
        return offsets.get(group).values().stream().filter(it -> it != null && it.lag().equals(Optional.of(0L)))
                .count() == PARTITIONS;
    }

    private static void print(String topic) {
        var lines = new ArrayList<String>();
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "fetch.max.wait.ms", "50");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            var partitions = consumer.partitionsFor(topic).stream();
            consumer.assign(partitions.map(it -> new TopicPartition(topic, it.partition())).toList());
            consumer.seekToBeginning(List.of());
            long count = consumer.endOffsets(consumer.assignment()).values().stream().mapToLong(it -> it).sum();
            while (lines.size() < count) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    var line = new StringBuilder("  partition %d, key %s, value %s, %s timestamp".formatted(
                            record.partition(), record.key(), record.value(),
                            record.timestamp() == 1000 ? "original" : "new"));
                    for (var header : record.headers()) {
                        if (!header.key().startsWith("dohle.")) {
                            line.append("\n    " + header.key() + ": " + new String(header.value(), UTF_8));
                        }
                    }
                    lines.add(line.toString());
                }
            }
        }
        lines.stream().sorted().forEach(System.out::println);
    }
}
