"""The workloads that create things under new names, use them, and then delete them or leave them to expire."""

import base64
import collections
import contextlib
import http.client
import json
import os
import socket
import urllib.error
import urllib.request

from confluent_kafka import Consumer, KafkaError, KafkaException, ShareConsumer
from confluent_kafka import admin as kafka_admin
from confluent_kafka.admin import AclOperation, AclPermissionType, AlterConfigOpType, ResourcePatternType, ResourceType
from harness import frame

from . import wire
from .clusters import NODES, REGISTRY_USER, TIMEOUT_SECONDS, open_url
from .records import TIERING, check_value, open_producer, open_reader, send, value_of
from .run import without_errors
from .samples import sum_metric

TOPIC = "plain"
PASSWORD = "password"
SCRAM = kafka_admin.ScramMechanism.SCRAM_SHA_256

# A topic with records stays until this many newer ones exist, which gives it the time to be tiered.
LIVE_TOPICS = 8
RECORDS_PER_TOPIC = 10
IDLE_CONNECTIONS = 200

# A node's metadata store has 24 MiB of write buffers and recycles four log files, none of which has a setting. Small
# changes would take hours to fill them, which looks like a leak. Values of this size fill them in the first quarter.
LARGE_VALUE = ",".join(f"{partition}:1" for partition in range(1_000_000, 1_003_000))

# The metadata remembers the ids of 100,000 deleted topics and the names of 10,000, and neither limit has a setting.
# Until both lists are full, every snapshot is larger than the last, and so is the memory that holds its copies.
REMEMBERED_TOPICS = 100_000
TOPICS_PER_REQUEST = 1000

# A node keeps 16 MiB of group events, even of groups that are gone, and counts at least 1 KiB for each.
REMEMBERED_GROUP_EVENTS = 16 * 1024
GROUPS_PER_CHECK = 300

# A restart can remove a member from its group, or move its partitions.
MEMBERSHIP_ERRORS = {
    KafkaError._ASSIGNMENT_LOST,
    KafkaError.ILLEGAL_GENERATION,
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.STALE_MEMBER_EPOCH,
    KafkaError.UNKNOWN_MEMBER_ID,
}
FENCED_MEMBER_EPOCH = 110


class OffsetFetchAbandoned(Exception):
    """A consumer has reported that it gave up on its committed offsets, so it will never read its partitions."""


def poll_group_member(consumer):
    """Returns at most one message, or raises `OffsetFetchAbandoned`.

    If the coordinator moves between an assignment and its OffsetFetch, the old one answers NOT_COORDINATOR, as in
    Kafka. librdkafka then finds the new coordinator and stays in the group, but never repeats the request. See
    https://github.com/confluentinc/librdkafka/issues/5586.
    """
    messages = consumer.consume(1, 0.2)
    for message in messages:
        error = message.error()
        if error and error.code() == KafkaError.NOT_COORDINATOR and "Failed to fetch committed offsets" in error.str():
            raise OffsetFetchAbandoned
    return messages


def create_topic(run, rng, name, partitions, settings):
    sent = 0

    def create():
        nonlocal sent
        sent += 1
        try:
            wire.create_topic(run.source, rng.randrange(NODES), name, partitions, settings)
        except ConnectionRefusedError:
            sent -= 1
            raise
        except KafkaException as exception:
            if exception.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise
            assert sent > 1, f"the only request to create the new topic {name} returned TOPIC_ALREADY_EXISTS"

    run.retry(f"{name} is created", create)


def fill_deleted_topic_lists(cluster):
    """Creates and deletes as many topics as the metadata remembers. The churn would need ten hours for that."""
    admin = kafka_admin.AdminClient(cluster.client_settings())
    timeouts = {"operation_timeout": TIMEOUT_SECONDS, "request_timeout": TIMEOUT_SECONDS}
    for first in range(0, REMEMBERED_TOPICS, TOPICS_PER_REQUEST):
        names = [f"filler-{number:07}" for number in range(first, first + TOPICS_PER_REQUEST)]
        topics = [kafka_admin.NewTopic(name, num_partitions=1, replication_factor=1) for name in names]
        for creation in admin.create_topics(topics, **timeouts).values():
            creation.result()
        for deletion in admin.delete_topics(names, **timeouts).values():
            deletion.result()
        cluster.check_health()


def fill_group_histories(run):
    """Joins and leaves groups until every node forgets old events. The churn would need an hour for that."""
    cluster = run.source

    def count_events(node):
        return sum_metric(cluster.get(node, "/metrics"), "dohle_group_events_total")

    def join_and_leave(name):
        wire.join_consumer_group(cluster, name, name, TOPIC)
        wire.leave_consumer_group(cluster, name, name)

    # Each group causes several events, so this many suffice even if the coordinators are spread unevenly.
    for first in range(0, NODES * REMEMBERED_GROUP_EVENTS, GROUPS_PER_CHECK):
        for number in range(first, first + GROUPS_PER_CHECK):
            name = f"filler-{number:07}"
            run.retry(f"{name} has had a member", lambda: join_and_leave(name))
        cluster.check_health()
        if min(map(count_events, range(NODES))) >= REMEMBERED_GROUP_EVENTS:
            return
    raise AssertionError("a node has too few group events, because it coordinates too few groups")


class Churn:
    def __init__(self, run):
        self.run = run
        self.cluster = run.source
        self.admin = kafka_admin.AdminClient(self.cluster.client_settings())
        self.live_topics = collections.deque()
        self.idle_connections = collections.deque()
        self.create_user(REGISTRY_USER)

    def start(self):
        """Returns the threads, which end when the churn stops."""
        workloads = [
            ("empty topics", 0.5, self.churn_empty_topic),
            ("topics", 1.5, self.churn_topic),
            ("settings", 0.2, self.churn_settings),
            ("classic groups", 1.5, lambda name, rng: self.churn_group(name, rng, "classic")),
            ("consumer groups", 1.5, lambda name, rng: self.churn_group(name, rng, "consumer")),
            ("share groups", 2, self.churn_share_group),
            ("streams groups", 1, self.churn_streams_group),
            ("silent members", 1, self.abandon_member),
            ("connections", 0.1, self.churn_connection),
            ("users", 1.5, self.churn_user),
            ("schemas", 2, self.churn_schema),
        ]
        return [self.run.repeat(*workload, until=self.run.stops_churning) for workload in workloads]

    def administer(self, method, item, done_if=()):
        """Calls a method of the admin client for one item. The codes in `done_if` mean that it is done already."""

        def call():
            try:
                (future,) = method([item], request_timeout=20).values()
                future.result()
            except KafkaException as exception:
                if exception.args[0].code() not in done_if:
                    raise

        self.run.retry(f"{method.__name__} succeeds for {item}", call)

    def delete_topic(self, name, rng):
        def delete():
            try:
                wire.delete_topic(self.cluster, rng.randrange(NODES), name)
            except KafkaException as exception:
                # An earlier attempt may have succeeded. If the topic stays instead, the metadata does not level off.
                if exception.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                    raise

        self.run.retry(f"{name} is deleted", delete)

    def churn_empty_topic(self, name, rng):
        create_topic(self.run, rng, name, rng.randint(1, 3), {})
        self.delete_topic(name, rng)

    def churn_topic(self, name, rng):
        create_topic(self.run, rng, name, 1, rng.choice([TIERING, {}]))
        records = [(0, None, value_of(name, 0, offset)) for offset in range(RECORDS_PER_TOPIC)]
        send(open_producer(self.cluster), name, records)
        self.live_topics.append(name)
        if len(self.live_topics) > LIVE_TOPICS:
            self.check_and_delete_oldest_topic(rng)

    def check_and_delete_oldest_topic(self, rng):
        name = self.live_topics.popleft()
        offsets = []
        with open_reader(self.cluster, [name], 0, partitions=1) as reader:
            for _ in self.run.attempts(f"{name} is read", pause=0):
                for record in without_errors(reader.consume(500, 0.1)):
                    check_value(record)
                    offsets.append(record.offset())
                if len(offsets) >= RECORDS_PER_TOPIC:
                    break
        assert offsets == list(range(RECORDS_PER_TOPIC)), f"{name} returned the offsets {offsets}"
        self.delete_topic(name, rng)

    def alter_setting(self, kind, resource, key, value):
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entry = kafka_admin.ConfigEntry(key, value, incremental_operation=operation)
        change = kafka_admin.ConfigResource(kind, resource, incremental_configs=[entry])
        self.administer(self.admin.incremental_alter_configs, change)

    def churn_settings(self, name, rng):
        value = f"{rng.randrange(1_000_000)}:1,{LARGE_VALUE}"
        self.alter_setting(ResourceType.TOPIC, TOPIC, "leader.replication.throttled.replicas", value)
        if rng.random() < 0.2:
            # As in Kafka, the settings of a group do not expire with it.
            self.alter_setting(ResourceType.GROUP, name, "consumer.session.timeout.ms", "20000")
            self.alter_setting(ResourceType.GROUP, name, "consumer.session.timeout.ms", None)

    def delete_or_keep_group(self, name, rng):
        """Deletes half of the groups. The others expire, as does one whose member could not leave during a restart."""
        if rng.random() < 0.5:
            done_if = [KafkaError.GROUP_ID_NOT_FOUND, KafkaError.NON_EMPTY_GROUP]
            self.administer(self.admin.delete_consumer_groups, name, done_if)

    def receive(self, name, poll):
        for _ in self.run.attempts(f"{name} receives records", pause=0):
            if records := without_errors(poll(), MEMBERSHIP_ERRORS):
                for record in records:
                    check_value(record)
                return records

    def churn_group(self, name, rng, protocol):
        settings = {"group.id": name, "group.protocol": protocol, "enable.auto.commit": False}
        if protocol == "classic":
            settings["session.timeout.ms"] = 15000
        for _ in self.run.attempts(f"a consumer of {name} fetches its committed offsets"):
            with contextlib.suppress(OffsetFetchAbandoned):
                self.consume_and_commit(name, settings)
                break
        self.delete_or_keep_group(name, rng)

    def consume_and_commit(self, name, settings):
        with contextlib.closing(Consumer(self.cluster.client_settings() | settings)) as consumer:
            consumer.subscribe([TOPIC])
            record = self.receive(name, lambda: poll_group_member(consumer))[0]
            self.run.retry(f"{name} commits", lambda: consumer.commit(record, asynchronous=False), MEMBERSHIP_ERRORS)

    def churn_share_group(self, name, rng):
        with contextlib.closing(ShareConsumer(self.cluster.client_settings() | {"group.id": name})) as consumer:
            consumer.subscribe([TOPIC])
            self.receive(name, lambda: self.run.retry(f"{name} polls", lambda: list(consumer.poll(0.2))))
        self.delete_or_keep_group(name, rng)

    def churn_streams_group(self, name, rng):
        def join_and_leave():
            epoch = 0
            for _ in self.run.attempts(f"{name} assigns tasks"):
                epoch, has_tasks = wire.send_streams_heartbeat(self.cluster, name, name, epoch, TOPIC)
                if has_tasks:
                    break
            wire.send_streams_heartbeat(self.cluster, name, name, -1, TOPIC)

        self.run.retry(f"{name} has had a member", join_and_leave, [*MEMBERSHIP_ERRORS, FENCED_MEMBER_EPOCH])
        self.run.retry(f"{name} commits", lambda: wire.commit_offset(self.cluster, name, TOPIC))
        self.delete_or_keep_group(name, rng)

    def abandon_member(self, name, rng):
        """Joins a group of any kind and never sends a heartbeat, so that the session has to expire."""
        joins = [
            lambda: wire.join_classic_group(self.cluster, name),
            lambda: wire.join_consumer_group(self.cluster, name, name, TOPIC),
            lambda: wire.join_share_group(self.cluster, name, name, TOPIC),
            lambda: wire.send_streams_heartbeat(self.cluster, name, name, 0, TOPIC),
        ]
        self.run.retry(f"{name} has a member", rng.choice(joins))

    def churn_connection(self, _name, rng):
        """Sends a whole request, a part of one or nothing. A few connections then stay until the node closes them."""
        api_versions = frame(18, 0)
        request = rng.choice([api_versions, api_versions[:-3], b""])

        def connect():
            port = self.cluster.ports[rng.randrange(NODES)][rng.choice(self.cluster.protocols)]
            with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
                connection.sendall(request)
                if rng.random() < 0.1:
                    self.idle_connections.append(connection.dup())

        self.run.retry("a node accepts a connection", connect)
        if len(self.idle_connections) > IDLE_CONNECTIONS:
            self.idle_connections.popleft().close()

    def create_user(self, name):
        credential = kafka_admin.ScramCredentialInfo(SCRAM, 4096)
        user = kafka_admin.UserScramCredentialUpsertion(name, credential, PASSWORD.encode(), os.urandom(16))
        self.administer(self.admin.alter_user_scram_credentials, user)

    def churn_user(self, name, rng):
        def set_quota(byte_rate):
            change = lambda: wire.set_quota(self.cluster, rng.randrange(NODES), name, byte_rate)
            self.run.retry(f"the quota of {name} is changed", change)

        resource = (ResourceType.TOPIC, TOPIC, ResourcePatternType.LITERAL)
        acl = (*resource, f"User:{name}", "*", AclOperation.READ, AclPermissionType.ALLOW)
        self.create_user(name)
        self.administer(self.admin.create_acls, kafka_admin.AclBinding(*acl))
        set_quota(1_000_000)
        self.log_in(name)

        set_quota(None)
        self.administer(self.admin.delete_acls, kafka_admin.AclBindingFilter(*acl))
        deletion = kafka_admin.UserScramCredentialDeletion(name, SCRAM)
        self.administer(self.admin.alter_user_scram_credentials, deletion, [KafkaError.RESOURCE_NOT_FOUND])

    def log_in(self, name):
        login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": name, "sasl.password": PASSWORD}
        settings = {"security.protocol": "SASL_PLAINTEXT", "client.id": name} | login
        client = kafka_admin.AdminClient(self.cluster.client_settings("SASL_PLAINTEXT") | settings)
        for _ in self.run.attempts(f"{name} sees the topic that its ACL allows"):
            if TOPIC in self.run.retry(f"{name} logs in", lambda: client.list_topics(timeout=10)).topics:
                return

    def call_registry(self, rng, method, path, body=None):
        login = base64.b64encode(f"{REGISTRY_USER}:{PASSWORD}".encode()).decode()
        headers = {"Content-Type": "application/json", "Authorization": f"Basic {login}"}
        data = body and json.dumps(body).encode()
        for attempt in self.run.attempts(f"{method} {path} succeeds"):
            url = f"http://{self.cluster.address('registry', rng.randrange(NODES))}{path}"
            try:
                with open_url(urllib.request.Request(url, data, headers, method=method), timeout=60) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                if error.code == 404 and method == "DELETE" and attempt > 0:
                    return None
                assert error.code >= 500, f"{method} {path} returned {error.code}: {error.read()}"
            except (OSError, http.client.HTTPException):
                pass

    def churn_schema(self, name, rng):
        schema = {"type": "record", "name": name.replace("-", "_"), "fields": [{"name": "id", "type": "long"}]}
        registered = self.call_registry(rng, "POST", f"/subjects/{name}/versions", {"schema": json.dumps(schema)})
        found = self.call_registry(rng, "GET", f"/schemas/ids/{registered['id']}")
        assert json.loads(found["schema"]) == schema, f"the id of {name} belongs to {found}"
        self.call_registry(rng, "DELETE", f"/subjects/{name}")
        self.call_registry(rng, "DELETE", f"/subjects/{name}?permanent=true")
