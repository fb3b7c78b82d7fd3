// kafkajs copies a topic in transactions, which hold the offsets of its group too. Runs until it is ended.
// Usage: kafkajs_copy.js BOOTSTRAP INPUT OUTPUT

const { setTimeout: pause } = require('node:timers/promises');
const { Kafka, KafkaJSNonRetriableError, logLevel } = require('kafkajs');

const [bootstrap, input, output] = process.argv.slice(2);
const name = 'kafkajs';

// How many records are in a transaction at most, and how many milliseconds it takes to work on one.
const TOGETHER = 50;
const WORK = 1;

async function copyTogether(producer, partition, messages) {
  await pause(messages.length * WORK);
  const offset = String(BigInt(messages[messages.length - 1].offset) + 1n);
  const transaction = await producer.transaction();
  // kafkajs loses records when a partition moves to a broker that has others of the same call: so it sends to one only.
  const copies = messages.map(({ value }) => ({ value, partition }));
  await transaction.send({ topic: output, messages: copies });
  const topics = [{ topic: input, partitions: [{ partition, offset }] }];
  await transaction.sendOffsets({ consumerGroupId: name, topics });
  await transaction.commit();
  return BigInt(offset);
}

// kafkajs does not ask whether a transaction is about to replace the offsets that it begins at: after a rebalance it may
// read again what is committed. The only member of a group can remember that.
async function copyBatch(producer, committed, { batch, resolveOffset, heartbeat, isRunning, isStale }) {
  const isNew = ({ offset }) => BigInt(offset) >= (committed.get(batch.partition) ?? 0n);
  const messages = batch.messages.filter(isNew);
  for (let first = 0; first < messages.length && isRunning() && !isStale(); first += TOGETHER) {
    const together = messages.slice(first, first + TOGETHER);
    try {
      committed.set(batch.partition, await copyTogether(producer, batch.partition, together));
    } catch (error) {
      // Whether it was committed is not known, and kafkajs cannot ask.
      throw new KafkaJSNonRetriableError(error);
    }
    resolveOffset(together[together.length - 1].offset);
    await heartbeat();
  }
  if (messages.length === 0) resolveOffset(batch.lastOffset());
}

// Returns the error after which everything has to begin anew.
async function copy(kafka) {
  const producer = kafka.producer({ transactionalId: name, idempotent: true, maxInFlightRequests: 1 });
  // A member whose coordinator has died cannot leave, and its successor waits until its session has ended.
  const consumer = kafka.consumer({ groupId: name, maxWaitTimeInMs: 100, sessionTimeout: 6000, heartbeatInterval: 1000 });
  try {
    await producer.connect();
    // Ends what a predecessor left open, and waits for that: only then are the offsets of the group the latest.
    await (await producer.transaction()).commit();
    await consumer.connect();
    await consumer.subscribe({ topic: input, fromBeginning: true });
    const committed = new Map();
    return await new Promise((failed) => {
      consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || failed(payload.error));
      const eachBatch = (batch) => copyBatch(producer, committed, batch);
      consumer.run({ autoCommit: false, eachBatchAutoResolve: false, eachBatch }).catch(failed);
    });
  } catch (error) {
    return error;
  } finally {
    await Promise.allSettled([producer.disconnect(), consumer.disconnect()]);
  }
}

async function main() {
  // With more patience it would look for a coordinator that has died for ten seconds before it asks who is the next.
  const retry = { retries: 2, initialRetryTime: 100 };
  const kafka = new Kafka({ clientId: name, brokers: bootstrap.split(','), logLevel: logLevel.ERROR, retry });
  for (;;) console.error('begins anew after:', await copy(kafka));
}

main();
