import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.SecurityDisabledException;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;

/**
 * Checks of Apache's Java client. With arguments it is a pipe for with_failures.py, whose consumer
 * fails at any rebalance. KAFKA_PROTOCOL is its group.protocol.
 */
public class WithJava {
    static final Duration POLL = Duration.ofMillis(50);
    static Admin admin;

    public static void main(String[] arguments) throws Exception {
        if (arguments.length > 0) {
            if (arguments[0].equals("produce")) produce(arguments[1]);
            else consume(arguments[1], arguments[2]);
            return;
        }
        admin = Admin.create(settings());
        for (var protocol : List.of("classic", "consumer")) {
            run(protocol + ": members share partitions; a static one restarts without a rebalance",
                () -> staticMembers(protocol));
            run(protocol + ": a transaction commits offsets, and is listed and described",
                () -> transaction(protocol));
        }
        run("consumer: a regular expression finds a new topic", WithJava::pattern);
        run("each manager coordinates groups, whose offsets one transaction commits",
            WithJava::coordinators);
        run("concurrent changes of different settings all hold", WithJava::concurrentSettings);
        run("ACLs: security is disabled", WithJava::acls);
        admin.close();
    }

    @SuppressWarnings("removal") // The metadata of a group without members.
    static void coordinators() throws Exception {
        var id = topic(name(), 1);
        var offsets = Map.of(new TopicPartition(id, 0), new OffsetAndMetadata(7));
        var groups = List.of("spread-0", "spread-1", "spread-2", "spread-3", "spread-4");
        try (var producer = producer("transactional.id", id)) {
            producer.initTransactions();
            producer.beginTransaction();
            for (var group : groups) {
                producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(group));
            }
            producer.commitTransaction();
        }
        for (var group : groups) {
            var committed = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata();
            expect(offsets, committed.get());
        }
        var live = System.getenv().getOrDefault("KAFKA_DOWN", "-1").equals("-1") ? 3 : 2;
        waitFor(() -> admin.describeConsumerGroups(groups).all().get().values().stream()
            .map(group -> group.coordinator().id()).distinct().count() == live);
        var brokers = admin.describeCluster().nodes().get().stream().map(Node::id).toList();
        expect(live, admin.describeLogDirs(brokers).allDescriptions().get().size());
        waitFor(() -> admin.listGroups().all().get().stream()
            .map(GroupListing::groupId).toList().containsAll(groups));
        admin.deleteConsumerGroupOffsets(groups.get(0), offsets.keySet()).all().get();
        admin.deleteConsumerGroups(groups).all().get();
    }

    static void concurrentSettings() throws Exception {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, topic(name(), 1));
        try (var other = Admin.create(settings())) {
            var clients = Map.of("retention.ms", admin, "max.message.bytes", other);
            for (var value : List.of("100001", "100002", "100003")) {
                var results = new ArrayList<KafkaFuture<Void>>();
                clients.forEach((name, client) -> {
                    var entry = new ConfigEntry(name, value);
                    var change = List.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET));
                    results.add(client.incrementalAlterConfigs(Map.of(topic, change)).all());
                });
                for (var result : results) result.get();
                for (var name : clients.keySet()) {
                    expect(value, admin.describeConfigs(List.of(topic)).all().get().get(topic)
                        .get(name).value());
                }
            }
        }
    }

    /** MirrorMaker and web interfaces go on without ACLs after this exception. */
    static void acls() throws Exception {
        var acl = new AclBinding(new ResourcePattern(ResourceType.TOPIC, "a", PatternType.LITERAL),
            new AccessControlEntry("User:a", "*", AclOperation.READ, AclPermissionType.ALLOW));
        for (var result : List.of(admin.describeAcls(AclBindingFilter.ANY).values(),
                admin.createAcls(List.of(acl)).all(),
                admin.deleteAcls(List.of(acl.toFilter())).all())) {
            try {
                throw new AssertionError("accepted: " + result.get());
            } catch (ExecutionException error) {
                expect(SecurityDisabledException.class, error.getCause().getClass());
            }
        }
    }

    static void staticMembers(String protocol) throws Exception {
        var topic = topic(name(), 4);
        var first = new Member(topic, protocol, "group.instance.id", "a");
        waitFor(() -> first.poll() == 4);
        var second = new Member(topic, protocol, "group.instance.id", "b");
        waitFor(() -> first.poll() == 2 & second.poll() == 2);
        var partitions = first.consumer.assignment();
        int generation = second.consumer.groupMetadata().generationId();
        first.consumer.close();
        var again = new Member(topic, protocol, "group.instance.id", "a");
        waitFor(() -> again.poll() == 2 & second.poll() == 2);
        expect(partitions, again.consumer.assignment());
        expect(generation, again.consumer.groupMetadata().generationId());

        var group = admin.describeConsumerGroups(List.of(topic)).all().get().get(topic);
        expect(GroupType.parse(protocol), group.type());
        expect(GroupState.STABLE, group.groupState());
        var assignments = group.members().stream().map(MemberDescription::assignment);
        expect(List.of(2, 2), assignments.map(own -> own.topicPartitions().size()).toList());
        var ofType = new ListGroupsOptions().withTypes(Set.of(group.type()));
        var listed = admin.listGroups(ofType).all().get().stream();
        expect(true, listed.anyMatch(entry -> entry.groupId().equals(topic)));
        again.consumer.close();
        second.consumer.close();
    }

    static void transaction(String protocol) throws Exception {
        var id = topic(name(), 1);
        var place = new TopicPartition(id, 0);
        var member = new Member(id, protocol,
            "isolation.level", "read_committed", "enable.auto.commit", "false");
        waitFor(() -> member.poll() == 1);
        // Ends its first request for offsets: `committed` would return the answer to that one.
        member.consumer.position(place);
        try (var producer = producer("transactional.id", id, "compression.type", "zstd")) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(id, "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            long offset = producer.send(new ProducerRecord<>(id, "committed")).get().offset();
            var offsets = Map.of(place, new OffsetAndMetadata(1));
            producer.sendOffsetsToTransaction(offsets, member.consumer.groupMetadata());

            var open = admin.describeTransactions(List.of(id)).description(id).get();
            expect(TransactionState.ONGOING, open.state());
            expect(Set.of(place), open.topicPartitions());
            var filter = new ListTransactionsOptions().filterOnTransactionalIdPattern(id);
            expect(1, admin.listTransactions(filter).all().get().size());
            var writers = admin.describeProducers(List.of(place)).partitionResult(place).get();
            var writer = writers.activeProducers().get(0);
            expect(OptionalLong.of(offset), writer.currentTransactionStartOffset());

            producer.commitTransaction();
            expect(offsets, member.consumer.committed(Set.of(place)));
        }
        waitFor(() -> member.poll() == 1 && !member.values.isEmpty());
        expect(List.of("committed"), member.values);
        var offsets = Map.of(place, new OffsetAndMetadata(3));
        member.consumer.commitSync(offsets);
        // Only the offset of a topic without a subscription can be deleted.
        var unread = new TopicPartition(topic(name(), 1), 0);
        member.consumer.commitSync(Map.of(unread, new OffsetAndMetadata(0)));
        admin.deleteConsumerGroupOffsets(id, Set.of(place, unread)).partitionResult(unread).get();
        expect(offsets, admin.listConsumerGroupOffsets(id).partitionsToOffsetAndMetadata().get());
        member.consumer.close();
    }

    static void pattern() throws Exception {
        var prefix = name();
        try (var consumer = consumer(prefix, "consumer")) {
            consumer.subscribe(new SubscriptionPattern(prefix + "-\\d"));
            for (int count : List.of(1, 2)) {
                topic(prefix + "-" + count, 1);
                waitFor(() -> consumer.poll(POLL).isEmpty()
                    && consumer.assignment().size() == count);
            }
        }
    }

    static void produce(String topic) {
        Callback check = (written, error) -> {
            if (error != null) fail(error);
        };
        try (var producer = producer()) {
            var lines = new BufferedReader(new InputStreamReader(System.in)).lines();
            lines.forEach(line -> producer.send(new ProducerRecord<>(topic, line), check));
        }
    }

    static void consume(String topic, String group) {
        var consumer = consumer(group, System.getenv().getOrDefault("KAFKA_PROTOCOL", "classic"));
        consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}

            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                fail(new AssertionError("a rebalance has taken " + partitions));
            }
        });
        while (true) consumer.poll(POLL).forEach(record -> System.out.println(record.value()));
    }

    /** A member of the group that has the name of its topic. */
    static class Member {
        final KafkaConsumer<String, String> consumer;
        final List<String> values = new ArrayList<>();

        Member(String topic, String protocol, String... pairs) {
            consumer = consumer(topic, protocol, pairs);
            consumer.subscribe(List.of(topic));
        }

        /** Returns the number of its partitions. */
        int poll() {
            consumer.poll(POLL).forEach(record -> values.add(record.value()));
            return consumer.assignment().size();
        }
    }

    static Map<String, Object> settings(String... pairs) {
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", System.getenv("KAFKA_BROKERS"));
        for (int at = 0; at < pairs.length; at += 2) settings.put(pairs[at], pairs[at + 1]);
        return settings;
    }

    static KafkaProducer<String, String> producer(String... pairs) {
        return new KafkaProducer<>(settings(pairs), new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String group, String protocol, String... pairs) {
        var settings = settings(pairs);
        settings.putAll(Map.of("group.id", group, "group.protocol", protocol));
        settings.put("auto.offset.reset", "earliest");
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static String name() {
        return "java-" + UUID.randomUUID();
    }

    static String topic(String name, int partitions) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, partitions, (short) 3))).all().get();
        return name;
    }

    static void waitFor(Callable<Boolean> condition) throws Exception {
        long until = System.nanoTime() + Duration.ofSeconds(60).toNanos();
        while (!condition.call()) {
            if (System.nanoTime() > until) throw new AssertionError("not within 60 s");
        }
    }

    static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) throw new AssertionError(actual + ", not " + expected);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    interface Check {
        void run() throws Exception;
    }

    static void run(String title, Check check) {
        long began = System.nanoTime();
        try {
            check.run();
            System.out.printf("ok\t%s\t%.1f%n", title, (System.nanoTime() - began) / 1e9);
        } catch (Throwable error) {
            System.out.printf("FAILED\t%s\t%s%n", title, error);
            fail(error);
        }
    }
}
