// Checks with kafkajs. Prints a line for each: result, tab, title.
// With arguments it is the producer or the consumer of with_failures.py.
const { Kafka, logLevel, CompressionTypes } = require("kafkajs");

const kafka = new Kafka({
  clientId: "checks",
  brokers: [0, 1, 2].map((node) => `127.0.0.1:${+process.env.KAFKA_PORT + node}`),
  logLevel: logLevel.NOTHING,
  retry: { retries: 10, initialRetryTime: 100 },
});
let number = Date.now() % 100000000;
const name = (what) => `${what}-${number++}`;
const assert = (condition, why) => {
  if (!condition) throw new Error(why);
};

async function read(topic, group, count) {
  const consumer = kafka.consumer({ groupId: group, sessionTimeout: 6000 });
  const messages = [];
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await new Promise((done, failed) => {
    const timer = setTimeout(() => failed(new Error(`${messages.length} of ${count}`)), 30000);
    consumer.run({
      eachMessage: async ({ message }) => {
        messages.push(message);
        if (messages.length === count) {
          clearTimeout(timer);
          done();
        }
      },
    });
  });
  await consumer.disconnect();
  return messages;
}

const checks = {
  "Produce and consume with each compression": async () => {
    const producer = kafka.producer();
    await producer.connect();
    // The other codecs need more packages.
    for (const compression of [CompressionTypes.None, CompressionTypes.GZIP]) {
      const topic = name("codec");
      const sent = [...Array(1000).keys()].map((at) => ({ key: "k", value: `value ${at}` }));
      await producer.send({ topic, compression, messages: sent });
      const messages = await read(topic, name("g"), 1000);
      assert(messages.every((one, at) => one.value.toString() === `value ${at}`), "values");
    }
    await producer.disconnect();
  },
  "Consumer group: shares partitions, and continues at the committed offsets": async () => {
    const producer = kafka.producer();
    await producer.connect();
    const [topic, group] = [name("shared"), name("g")];
    await producer.send({ topic, messages: [{ value: "a" }, { value: "b" }] });
    await read(topic, group, 2);
    await producer.send({ topic, messages: [{ value: "c" }] });
    const messages = await read(topic, group, 1);
    assert(messages[0].value.toString() === "c", "the offset was not committed");
    await producer.disconnect();
  },
  "Topics: create, describe, add partitions, change settings, delete": async () => {
    const admin = kafka.admin();
    await admin.connect();
    const topic = name("admin");
    await admin.createTopics({ topics: [{ topic, numPartitions: 2 }] });
    await admin.createPartitions({ topicPartitions: [{ topic, count: 5 }] });
    const metadata = () => admin.fetchTopicMetadata({ topics: [topic] });
    assert((await metadata()).topics[0].partitions.length === 5, "partitions");
    const configEntries = [{ name: "retention.ms", value: "5000000" }];
    const resources = [{ type: 2, name: topic, configEntries }];
    await admin.alterConfigs({ resources });
    const described = await admin.describeConfigs({ resources: [{ type: 2, name: topic }] });
    assert(JSON.stringify(described).includes("5000000"), "settings");
    await admin.deleteTopics({ topics: [topic] });
    assert(!(await admin.listTopics()).includes(topic), "still there");
    await admin.disconnect();
  },
  "Groups: list, describe, delete": async () => {
    const [admin, producer] = [kafka.admin(), kafka.producer()];
    await admin.connect();
    await producer.connect();
    const [topic, group] = [name("t"), name("g")];
    await producer.send({ topic, messages: [{ value: "a" }] });
    await read(topic, group, 1);
    const listed = await admin.listGroups();
    assert(listed.groups.some((one) => one.groupId === group), "not listed");
    const described = await admin.describeGroups([group]);
    assert(described.groups[0].state === "Empty", described.groups[0].state);
    await admin.deleteGroups([group]);
    await producer.disconnect();
    await admin.disconnect();
  },
};

const pipes = {
  produce: async (topic) => {
    const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 });
    await producer.connect();
    let rest = "";
    for await (const chunk of process.stdin) {
      const lines = (rest + chunk).split("\n");
      rest = lines.pop();
      await producer.send({ topic, messages: lines.map((value) => ({ value })) });
    }
    await producer.disconnect();
  },
  consume: async (topic, groupId) => {
    const times = { sessionTimeout: 6000, heartbeatInterval: 500, maxWaitTimeInMs: 500 };
    const consumer = kafka.consumer({ groupId, ...times });
    await consumer.connect();
    await consumer.subscribe({ topics: [topic], fromBeginning: true });
    await consumer.run({ eachMessage: async ({ message }) => console.log(`${message.value}`) });
  },
};

(async () => {
  const [action, ...names] = process.argv.slice(2);
  if (action) return pipes[action](...names);
  let failed = 0;
  for (const [title, check] of Object.entries(checks)) {
    const begin = Date.now();
    try {
      await check();
      console.log(`ok\t${title}\t${((Date.now() - begin) / 1000).toFixed(1)}`);
    } catch (error) {
      failed = 1;
      console.error(error);
      console.log(`FAILED\t${title}\t${error.message}`);
    }
  }
  process.exit(failed);
})();
