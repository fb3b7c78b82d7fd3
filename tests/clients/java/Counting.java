// A typical Kafka Streams application that counts the numbers 0, 1, 2 … by their last digit, with exactly-once
// semantics. For each input it writes the number that the count implies: the third number that ends in 7 must be 27. It
// uses a repartition topic and a state store with a changelog. Runs until it is killed.
//
// With --echo, it stores and writes the input itself instead of a count, so that each output names its input.
//
// With --check-tasks, which needs group.protocol=streams, it keeps describing its group and prints a summary whenever
// that changes. It exits if a task is active twice, if a process has a task twice, or if one of its threads fails.
//
// Usage: Counting BOOTSTRAP INPUT OUTPUT STATE_DIR [--echo] [--check-tasks] [SETTING=VALUE]...

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeStreamsGroupsOptions;
import org.apache.kafka.clients.admin.StreamsGroupDescription;
import org.apache.kafka.clients.admin.StreamsGroupMemberAssignment.TaskIds;
import org.apache.kafka.clients.admin.StreamsGroupMemberDescription;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KGroupedStream;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Produced;

public class Counting {
    public static void main(String[] arguments) {
        List<String> options = List.of(arguments).subList(4, arguments.length);
        Properties settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[2]);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[3]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        // Disable the cache, which would merge consecutive counts. The test needs to see every count.
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        // Use the shortest timeout that brokers allow, because a killed instance is only replaced after its session
        // expires. A streams group gets these settings from the brokers.
        if (!options.contains("group.protocol=streams")) {
            settings.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 6000);
            settings.put(StreamsConfig.consumerPrefix("heartbeat.interval.ms"), 1000);
        }
        for (String option : options) {
            if (!option.startsWith("--")) {
                String[] setting = option.split("=", 2);
                settings.put(setting[0], setting[1]);
            }
        }
        // The client id tells this instance's members from those that an earlier run has left in the group.
        String clientId = arguments[2] + "-" + UUID.randomUUID();
        settings.put(StreamsConfig.CLIENT_ID_CONFIG, clientId);

        StreamsBuilder builder = new StreamsBuilder();
        KGroupedStream<String, String> byDigit = builder.stream(arguments[1], Consumed.with(Serdes.ByteArray(), Serdes.String()))
                .groupBy((key, number) -> number.substring(number.length() - 1), Grouped.with(Serdes.String(), Serdes.String()));
        KStream<String, String> results;
        if (options.contains("--echo")) {
            results = byDigit.reduce((previous, number) -> number).toStream();
        } else {
            results = byDigit.count()
                    .toStream()
                    .mapValues((digit, count) -> String.valueOf((count - 1) * 10 + Long.parseLong(digit)));
        }
        results.peek((digit, result) -> work()).to(arguments[2], Produced.with(Serdes.String(), Serdes.String()));

        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        if (options.contains("--check-tasks")) {
            streams.setUncaughtExceptionHandler(error -> {
                exit(error);
                return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
            });
            Thread checker = new Thread(() -> watchGroup(arguments[0], arguments[2], clientId));
            checker.setUncaughtExceptionHandler((thread, error) -> exit(error));
            checker.setDaemon(true);
            checker.start();
        }
        streams.start();
    }

    private static void exit(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    // The coordinator's description is consistent across members. What Kafka Streams reports about its own threads is
    // not, because each thread updates its part only after a rebalance.
    private static void watchGroup(String bootstrap, String group, String clientId) {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            var options = new DescribeStreamsGroupsOptions().timeoutMs(5000);
            String printed = "";
            while (true) {
                Thread.sleep(100);
                try {
                    var descriptions = admin.describeStreamsGroups(List.of(group), options).all().get();
                    String summary = checkTasks(descriptions.get(group), clientId);
                    if (!summary.equals(printed)) {
                        System.err.println(summary);
                        printed = summary;
                    }
                } catch (ExecutionException unavailable) {
                    // The group does not exist yet, or its coordinator was killed.
                }
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    // Throws if a task is assigned too often, and otherwise returns a summary of the group.
    private static String checkTasks(StreamsGroupDescription group, String clientId) {
        Set<String> active = new HashSet<>();
        Set<String> held = new HashSet<>();
        int ownMembers = 0;
        for (StreamsGroupMemberDescription member : group.members()) {
            ownMembers += member.clientId().startsWith(clientId) ? 1 : 0;
            List<String> tasks = names(member.assignment().activeTasks());
            for (String task : tasks) {
                if (!active.add(task)) {
                    throw new IllegalStateException("task " + task + " is active twice: " + group);
                }
            }
            tasks.addAll(names(member.assignment().standbyTasks()));
            tasks.addAll(names(member.assignment().warmupTasks()));
            for (String task : tasks) {
                if (!held.add(member.processId() + " " + task)) {
                    throw new IllegalStateException("a process has task " + task + " twice: " + group);
                }
            }
        }
        return String.format("group: %s members=%d own=%d active=%d standby=%d",
                group.groupState(), group.members().size(), ownMembers, active.size(), held.size() - active.size());
    }

    private static List<String> names(List<TaskIds> tasks) {
        List<String> names = new ArrayList<>();
        for (TaskIds ids : tasks) {
            ids.partitions().forEach(partition -> names.add(ids.subtopologyId() + "_" + partition));
        }
        return names;
    }

    private static void work() {
        try {
            Thread.sleep(1);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
