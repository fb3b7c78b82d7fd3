"""Checks Avro's logical types against confluent-kafka's serializer and deserializer.

With `write`, the script registers a schema and writes one record. With `check`, it expects that all records of the
topic have the bytes that its serializer writes, and the values that it wrote. It prints their number.

Usage: confluent_kafka_logical_types.py write|check BOOTSTRAP REGISTRY_URL
"""

import json
import sys
from datetime import date, datetime, time, timezone
from decimal import Decimal
from uuid import UUID

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

MODE, BOOTSTRAP, URL = sys.argv[1:]
TOPIC = "payments"


def logical(base, name, **attributes):
    return {"type": base, "logicalType": name, **attributes}


MONEY = logical("bytes", "decimal", precision=10, scale=2)
WIDE = {"name": "Wide", **logical("fixed", "decimal", size=16, precision=38, scale=10)}
FIELDS = [
    ("amount", MONEY, Decimal("19.99")),
    ("padded", MONEY, Decimal("-1.28")),
    ("wide", WIDE, Decimal("-1234567890123456789012345678.0123456789")),
    ("refund", ["null", MONEY], Decimal("-0.05")),
    ("parts", {"type": "map", "values": {"type": "array", "items": "Wide"}}, {"tax": [Decimal("0.0000000001")]}),
    ("id", logical("string", "uuid"), UUID("123e4567-e89b-12d3-a456-426614174000")),
    ("day", logical("int", "date"), date(1969, 7, 20)),
    ("time_ms", logical("int", "time-millis"), time(12, 30, 5, 250000)),
    ("time_us", logical("long", "time-micros"), time(23, 59, 59, 999999)),
    ("at_ms", logical("long", "timestamp-millis"), datetime(2024, 2, 29, 12, 30, 5, 250000, timezone.utc)),
    ("at_us", logical("long", "timestamp-micros"), datetime(1969, 12, 31, 23, 59, 59, 999999, timezone.utc)),
    ("local_ms", logical("long", "local-timestamp-millis"), datetime(2024, 2, 29, 12, 30, 5, 250000)),
    ("local_us", logical("long", "local-timestamp-micros"), datetime(2024, 2, 29, 12, 30, 5, 1)),
]
SCHEMA = {"type": "record", "name": "Payment", "fields": [{"name": name, "type": kind} for name, kind, _ in FIELDS]}
VALUE = {name: value for name, _, value in FIELDS}

registry = SchemaRegistryClient({"url": URL})
context = SerializationContext(TOPIC, MessageField.VALUE)
expected = AvroSerializer(registry, json.dumps(SCHEMA))(VALUE, context)

if MODE == "write":
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    producer.produce(TOPIC, expected, partition=0)
    assert producer.flush(60) == 0
else:
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False})
    _, count = consumer.get_watermark_offsets(TopicPartition(TOPIC, 0), 60)
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    for _ in range(count):
        data = consumer.poll(60).value()
        assert AvroDeserializer(registry)(data, context) == VALUE, data
        assert data == expected, (data, expected)
    consumer.close()
    print(f"checked {count} records")
