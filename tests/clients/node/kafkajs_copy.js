// Copies a topic with kafkajs, in transactions that also commit the consumer group's offsets. Runs until it is killed.
// Usage: kafkajs_copy.js BOOTSTRAP INPUT OUTPUT

const { setTimeout: pause } = require('node:timers/promises');
const { Kafka, KafkaJSNonRetriableError, logLevel } = require('kafkajs');

const [bootstrap, input, output] = process.argv.slice(2);
const name = 'kafkajs';

// The maximum number of records per transaction, and the simulated processing time per record.
const CHUNK_SIZE = 50;
const WORK_MS = 1;

async function copyChunk(producer, partition, messages) {
  await pause(messages.length * WORK_MS);
  const offset = String(BigInt(messages[messages.length - 1].offset) + 1n);
  const transaction = await producer.transaction();
  // Send to a single partition. kafkajs loses records if a partition moves to a broker that also leads other partitions
  // of the same send() call.
  const copies = messages.map(({ value }) => ({ value, partition }));
  await transaction.send({ topic: output, messages: copies });
  const topics = [{ topic: input, partitions: [{ partition, offset }] }];
  await transaction.sendOffsets({ consumerGroupId: name, topics });
  await transaction.commit();
  return BigInt(offset);
}

// kafkajs does not request stable offsets, so after a rebalance it may reread records that a transaction has already
// copied. This is the group's only member, so it can track the committed offsets itself and skip those records.
async function copyBatch(producer, committed, { batch, resolveOffset, heartbeat, isRunning, isStale }) {
  const isNew = ({ offset }) => BigInt(offset) >= (committed.get(batch.partition) ?? 0n);
  const messages = batch.messages.filter(isNew);
  for (let first = 0; first < messages.length && isRunning() && !isStale(); first += CHUNK_SIZE) {
    const chunk = messages.slice(first, first + CHUNK_SIZE);
    try {
      committed.set(batch.partition, await copyChunk(producer, batch.partition, chunk));
    } catch (error) {
      // The transaction may or may not have been committed, and kafkajs has no way to find out.
      throw new KafkaJSNonRetriableError(error);
    }
    resolveOffset(chunk[chunk.length - 1].offset);
    await heartbeat();
  }
  if (messages.length === 0) resolveOffset(batch.lastOffset());
}

// Copies records until an error requires new clients, and returns that error.
async function copy(kafka) {
  const producer = kafka.producer({ transactionalId: name, idempotent: true, maxInFlightRequests: 1 });
  // Use a short session. A member cannot leave if its coordinator has died, and its replacement must wait for the
  // session to expire.
  const consumer = kafka.consumer({ groupId: name, maxWaitTimeInMs: 100, sessionTimeout: 6000, heartbeatInterval: 1000 });
  try {
    await producer.connect();
    // Finish any transaction that a previous instance left open, so that the group's offsets are up to date.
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
  // With more retries, kafkajs would spend ten seconds on a dead coordinator before it looks up the new one.
  const retry = { retries: 2, initialRetryTime: 100 };
  const kafka = new Kafka({ clientId: name, brokers: bootstrap.split(','), logLevel: logLevel.ERROR, retry });
  for (;;) console.error('restarting after error:', await copy(kafka));
}

main();
