// A typical Kafka Streams application that counts the numbers 0, 1, 2 … by their last digit, with exactly-once
// semantics. For each input it writes the number that the count implies: the third number that ends in 7 must be 27. It
// uses a repartition topic and a state store with a changelog. Runs until it is killed.
//
// With --echo, it stores and writes the input itself instead of a count, so that each output names its input.
//
// Usage: Counting BOOTSTRAP INPUT OUTPUT STATE_DIR [--echo]

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KGroupedStream;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Produced;

public class Counting {
    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[2]);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[3]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        // Disable the cache, which would merge consecutive counts. The test needs to see every count.
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        // Use the shortest timeout that brokers allow, because a killed instance is only replaced after its session
        // expires.
        settings.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 6000);
        settings.put(StreamsConfig.consumerPrefix("heartbeat.interval.ms"), 1000);

        StreamsBuilder builder = new StreamsBuilder();
        KGroupedStream<String, String> byDigit = builder.stream(arguments[1], Consumed.with(Serdes.ByteArray(), Serdes.String()))
                .groupBy((key, number) -> number.substring(number.length() - 1), Grouped.with(Serdes.String(), Serdes.String()));
        KStream<String, String> results;
        if (arguments.length > 4 && arguments[4].equals("--echo")) {
            results = byDigit.reduce((previous, number) -> number).toStream();
        } else {
            results = byDigit.count()
                    .toStream()
                    .mapValues((digit, count) -> String.valueOf((count - 1) * 10 + Long.parseLong(digit)));
        }
        results.peek((digit, result) -> work()).to(arguments[2], Produced.with(Serdes.String(), Serdes.String()));

        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static void work() {
        try {
            Thread.sleep(1);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
