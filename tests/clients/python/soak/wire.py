"""Raw Kafka requests, for what confluent-kafka cannot send, or might resend without reporting it."""

import contextlib
import struct

from confluent_kafka import KafkaError, KafkaException
from harness import Client, encode, frame

NULL = b"\0"  # a null string or array in a flexible version
NO_TAGS = b"\0"

# The default is three replicas even while a node shuts down. A request that names that factor is refused meanwhile.
DEFAULT_REPLICATION_FACTOR = -1


def text(value):
    """Encodes a string of fewer than 127 bytes for a flexible version."""
    return bytes([len(value) + 1]) + value.encode()


def array(*items):
    return bytes([len(items) + 1]) + b"".join(items)


def call(cluster, node, request):
    """Sends one request once, on a new connection."""
    client = Client(cluster, node=node)
    with contextlib.closing(client.socket), client.reader:
        try:
            return client.call(request)
        except struct.error as error:
            raise ConnectionError("the node closed the connection") from error


def read(layout, response, position):
    if len(response) < position + struct.calcsize(">" + layout):
        raise ConnectionError("the response is incomplete")
    return struct.unpack_from(">" + layout, response, position)


def check(response, position):
    """Raises the error whose code is at this position, if there is one."""
    (code,) = read("h", response, position)
    if code != 0:
        raise KafkaException(KafkaError(code, f"{KafkaError(code).name()} in {response[:300]}"))


def create_topic(cluster, node, name, partitions, settings):
    pairs = [encode("ss", key, str(value)) for key, value in settings.items()]
    topic = encode("sihaa", name, partitions, DEFAULT_REPLICATION_FACTOR, [], pairs)
    check(call(cluster, node, frame(19, 4, encode("aib", [topic], 30000, 0))), 10 + len(name))


def delete_topic(cluster, node, name):
    check(call(cluster, node, frame(20, 1, encode("ai", [encode("s", name)], 30000))), 10 + len(name))


def set_quota(cluster, node, user, byte_rate):
    """Sets a user's producer_byte_rate, or removes it if the rate is None."""
    change = encode("sd?", "producer_byte_rate", byte_rate or 0, byte_rate is None)
    entry = encode("aa", [encode("ss", "user", user)], [change])
    check(call(cluster, node, frame(49, 0, encode("a?", [entry], False))), 8)


def call_coordinator(cluster, group, request):
    response = call(cluster, 0, frame(10, 0, encode("s", group)))
    check(response, 0)
    (node_id,) = read("i", response, 2)
    return call(cluster, node_id - 1, request)


def send_heartbeat(cluster, group, api, version, member, epoch, fields):
    """Sends the heartbeat of a consumer, share or streams group. Returns the response from the member epoch on."""
    body = text(group) + text(member) + encode("i", epoch) + fields + NO_TAGS
    response = call_coordinator(cluster, group, frame(api, version, NO_TAGS + body))
    check(response, 5)
    member_id_position = 7 + max(response[7], 1)
    return response[member_id_position + max(response[member_id_position], 1) :]


def join_classic_group(cluster, group):
    protocols = [encode("sy", "range", b"")]
    check(call_coordinator(cluster, group, frame(11, 0, encode("sissa", group, 10000, "", "soak", protocols))), 0)


def join_consumer_group(cluster, group, member, topic):
    fields = NULL * 2 + encode("i", 10000) + array(text(topic)) + NULL * 2 + array()
    send_heartbeat(cluster, group, 68, 1, member, 0, fields)


def leave_consumer_group(cluster, group, member):
    send_heartbeat(cluster, group, 68, 1, member, -1, NULL * 2 + encode("i", -1) + NULL * 4)


def join_share_group(cluster, group, member, topic):
    send_heartbeat(cluster, group, 76, 1, member, 0, NULL + array(text(topic)))


def send_streams_heartbeat(cluster, group, member, epoch, topic):
    """Joins with the epoch 0, and leaves with -1. Returns the new epoch, and whether the response assigns tasks."""
    if epoch == 0:
        subtopology = text("tasks") + array(text(topic)) + array() * 5 + NO_TAGS
        topology = b"\1" + encode("i", 0) + array(subtopology) + NO_TAGS
        state = encode("i", 10000) + topology + array() * 3 + text(member)
    else:
        state = encode("ib", -1, -1) + NULL * 4
    fields = encode("i", 0) + NULL * 2 + state + encode("b", -1) + NULL * 3 + encode("?", False)
    response = send_heartbeat(cluster, group, 88, 0, member, epoch, fields)
    return read("i", response, 0)[0], text("tasks") in response


def commit_offset(cluster, group, topic):
    """Commits the offset 0 of the first partition for a group that has no members."""
    topics = [encode("sa", topic, [encode("iqs", 0, 0, "")])]
    response = call_coordinator(cluster, group, frame(8, 2, encode("sisqa", group, -1, "", -1, topics)))
    check(response, 14 + len(topic))
