"""Tests typical use of aiokafka: the admin client, an idempotent producer, manual assignment and a consumer group.

Usage: aiokafka_story.py BOOTSTRAP
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

RECORDS = 1_000
TOPIC = "from-aiokafka"


async def main(bootstrap):
    admin = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
    await admin.start()
    await admin.create_topics([NewTopic(TOPIC, num_partitions=2, replication_factor=1)])

    producer = AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True, compression_type="gzip")
    await producer.start()
    sent = []
    for number in range(RECORDS):
        sent.append(await producer.send(TOPIC, key=b"%d" % number, value=b"record %d" % number, partition=1))
    await producer.flush()
    assert [(await future).offset for future in sent] == list(range(RECORDS))
    await producer.stop()

    consumer = AIOKafkaConsumer(bootstrap_servers=bootstrap, enable_auto_commit=False, isolation_level="read_committed")
    await consumer.start()
    partition = TopicPartition(TOPIC, 1)
    consumer.assign([partition])
    await consumer.seek_to_beginning(partition)
    for number in range(RECORDS):
        record = await asyncio.wait_for(consumer.getone(), timeout=60)
        assert (record.offset, record.key, record.value) == (number, b"%d" % number, b"record %d" % number), record
    assert await consumer.end_offsets([partition]) == {partition: RECORDS}
    await consumer.stop()

    found = []
    for count in [400, 600]:  # the second member resumes at the first one's committed offset
        member = AIOKafkaConsumer(
            TOPIC,
            bootstrap_servers=bootstrap,
            group_id="aiokafka",
            auto_offset_reset="earliest",
            enable_auto_commit=False,
        )
        await member.start()
        for _ in range(count):
            found.append((await asyncio.wait_for(member.getone(), timeout=60)).offset)
        await member.commit()
        await member.stop()
    assert found == list(range(RECORDS)), found

    await admin.delete_topics([TOPIC])
    await admin.close()
    print("aiokafka: all is well")


asyncio.run(main(sys.argv[1]))
