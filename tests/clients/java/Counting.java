// A Kafka Streams application, as its users write them: counts the numbers 0, 1, 2 … by their last digit, exactly once.
// For each it writes the number that must have come, judging by the count alone: the third that ends in 7 is 27.
// Records reach the store of counts, which has a changelog, by a repartition topic. Runs until it is ended.
// Usage: Counting BOOTSTRAP INPUT OUTPUT STATE_FOLDER

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

public class Counting {
    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[2]);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[3]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        // A cache would leave out counts that are soon replaced; here every single one is to be seen.
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        // The shortest one that brokers allow, because whoever takes over from an instance that died waits for it.
        settings.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 6000);
        settings.put(StreamsConfig.consumerPrefix("heartbeat.interval.ms"), 1000);

        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(arguments[1], Consumed.with(Serdes.ByteArray(), Serdes.String()))
                .groupBy((key, number) -> number.substring(number.length() - 1), Grouped.with(Serdes.String(), Serdes.String()))
                .count()
                .toStream()
                .peek((digit, count) -> work())
                .mapValues((digit, count) -> String.valueOf((count - 1) * 10 + Long.parseLong(digit)))
                .to(arguments[2], Produced.with(Serdes.String(), Serdes.String()));

        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static void work() {
        try {
            Thread.sleep(1);
        } catch (InterruptedException ended) {
            Thread.currentThread().interrupt();
        }
    }
}
