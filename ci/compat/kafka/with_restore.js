// The kafkajs client of with_restore.py: produces the lines of its input, or prints values.
const { Kafka, logLevel } = require("kafkajs");

const [role, topic] = process.argv.slice(2);
const kafka = new Kafka({
  brokers: [0, 1, 2].map((node) => `127.0.0.1:${+process.env.KAFKA_PORT + node}`),
  logLevel: logLevel.NOTHING,
  retry: { retries: 30, initialRetryTime: 100, maxRetryTime: 2000 },
});

async function produce() {
  const producer = kafka.producer();
  await producer.connect();
  for await (const value of require("readline").createInterface({ input: process.stdin })) {
    await producer.send({ topic, messages: [{ value }] });
  }
}

async function consume() {
  const consumer = kafka.consumer({ groupId: topic, sessionTimeout: 6000 });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log(`${message.value}`) });
}

({ produce, consume })[role]();
