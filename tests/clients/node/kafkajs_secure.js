// Connects with kafkajs as the user alice, produces a record and reads it back in a consumer group.
//
// Usage: kafkajs_secure.js BOOTSTRAP TOPIC PROTOCOL MECHANISM PASSWORD CA_FILE KEY_STORE_FILE

const { readFileSync } = require('node:fs');
const { Kafka, logLevel } = require('kafkajs');

async function main(bootstrap, topic, protocol, mechanism, password, caFile, keyStore) {
  const config = { brokers: [bootstrap], logLevel: logLevel.NOTHING };
  if (protocol.endsWith('SSL')) config.ssl = { ca: readFileSync(caFile) };
  if (protocol === 'SSL') {
    Object.assign(config.ssl, { cert: readFileSync(keyStore), key: readFileSync(keyStore) });
  } else {
    config.sasl = { mechanism: mechanism.toLowerCase(), username: 'alice', password };
  }
  const kafka = new Kafka(config);

  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, messages: [{ value: topic }] });
  await producer.disconnect();

  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  const value = await new Promise((done, failed) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => failed(payload.error));
    consumer.run({ eachMessage: async ({ message }) => done(message.value) }).catch(failed);
  });
  await consumer.disconnect();
  console.log(value.toString());
}

main(...process.argv.slice(2)).catch((error) => {
  console.error(error);
  process.exit(1);
});
