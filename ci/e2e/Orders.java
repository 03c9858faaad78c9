import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** A producer and a group consumer with default settings, for test_builtin_java.py. */
public class Orders {
    public static void main(String[] arguments) throws Exception {
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", "kafka:9092"));
        try (var admin = Admin.create(settings)) {
            // Each manager leads a partition. Compose files for one broker ask for one replica.
            admin.createTopics(List.of(new NewTopic("orders", 3, (short) 1))).all().get();
        }
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        settings.put("group.id", "billing");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"));
        // A new group starts at the end of the topic.
        while (consumer.assignment().isEmpty()) consumer.poll(Duration.ofMillis(100));
        consumer.assignment().forEach(consumer::position);

        for (int count = 0; ; Thread.sleep(100)) {
            if (!Files.exists(Path.of("/out/stop"))) {
                var value = String.valueOf(count++);
                System.out.println("sent " + value);
                producer.send(new ProducerRecord<>("orders", value, value), (written, error) ->
                    System.out.println(error == null ? "acked " + value : "failed " + error));
            }
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                System.out.println("read " + record.value());
            }
        }
    }
}
