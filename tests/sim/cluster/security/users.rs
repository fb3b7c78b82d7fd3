//! The restricted users. Each keeps a connection to every broker, and attempts operations whether or not it is allowed
//! to. The model (`model.rs`) checks the responses.
//!
//! The users also misbehave. They try old passwords, keep using expired or revoked logins (I23), and try to continue or
//! close each other's fetch sessions (I24).

use std::time::Duration;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::ids::{Offset, PartitionIndex, Uuid};
use dohle::client::{BrokerConnection, ClientError};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use dohle::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use dohle::kafka_wire::messages::sasl_authenticate::SaslAuthenticateRequest;
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::kafka_wire::{ErrorCode, Request, Text};
use dohle::metadata::acls::{Acl, CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};
use dohle::record::BatchBuilder;
use dohle::security::scram::ScramClient;
use tokio::time::{Instant, sleep};

use super::administrator::create_acl_request;
use super::credentials::{MECHANISM, password, runtime};
use super::model::{Access, Claim, Sent};
use super::{LOGIN_LIFETIME, TIMEOUT, USERS, is_running};
use crate::cluster::history::RecordId;
use crate::cluster::monitor::host_of;
use crate::cluster::node::{KAFKA_PORT, NAMES};
use crate::cluster::{Cluster, TOPIC};
use crate::world::rng::SharedRng;

/// The last version of Produce and Fetch that names topics, and the first that uses topic ids.
const VERSIONS: [i16; 2] = [12, 13];
/// Kafka's resource type for the settings of a group.
const GROUP_CONFIG: i8 = 32;
/// The writer numbers of restricted users start above this one. Each record has its own, because these users do not
/// retry, so the records of two connections can arrive in any order.
const FIRST_WRITER: u16 = 100;

/// The state of an incremental fetch session for one partition.
#[derive(Clone, Copy)]
pub struct FetchSession {
    id: i32,
    epoch: i32,
    version: i16,
    topic_id: Uuid,
    partition: i32,
    offset: i64,
}

/// One user's client for one broker.
struct User<'a> {
    cluster: &'a Cluster,
    world: &'a World,
    name: &'static str,
    host: usize,
    rng: SharedRng,
}

/// An authenticated connection.
struct Login {
    connection: BrokerConnection,
    /// The password with which the connection began.
    password: String,
    /// When the last login was confirmed. The broker started to measure its lifetime before that.
    confirmed_at: Instant,
    session: Option<FetchSession>,
}

impl Login {
    fn has_expired(&self) -> bool {
        self.confirmed_at.elapsed() >= LOGIN_LIFETIME
    }
}

pub async fn run(cluster: &Cluster, world: &World, name: &'static str, host: usize, rng: SharedRng) {
    let user = User { cluster, world, name, host, rng };
    while is_running(cluster) {
        // Any failure ends the connection.
        let _ = Box::pin(user.run_connection()).await;
        user.pause().await;
    }
}

impl User<'_> {
    async fn run_connection(&self) -> Option<()> {
        let mut login = self.log_in().await?;
        // Some connections never renew their login, so that enough logins expire before a new password ends them.
        let renews = self.rng.chance(35);
        while is_running(self.cluster) {
            match self.rng.below(100) {
                0..30 => self.produce(&login).await?,
                30..75 => self.fetch(&mut login).await?,
                75..83 => self.attack_session(&login).await?,
                83..94 => self.change_metadata(&login).await?,
                _ if renews && login.confirmed_at.elapsed() > LOGIN_LIFETIME / 2 => self.renew(&mut login).await?,
                _ => {}
            }
            self.pause().await;
        }
        None
    }

    async fn pause(&self) {
        sleep(Duration::from_millis(self.rng.between(20, 160))).await;
    }

    /// Returns the user's latest password, or sometimes the one before it.
    fn choose_password(&self) -> String {
        let changes = self.cluster.security.model().password_changes.get(self.name).copied().unwrap_or(1);
        password(self.name, changes - u64::from(self.rng.chance(25)))
    }

    async fn log_in(&self) -> Option<Login> {
        let (password, sent) = (self.choose_password(), self.on_send());
        let (runtime, address) = (runtime(self.world, self.name, &password), format!("{}:{KAFKA_PORT}", self.broker()));
        let opened = BrokerConnection::open(&runtime, &address, &Text::from_static("restricted"), TIMEOUT).await;
        if matches!(opened, Ok(_) | Err(ClientError::Authentication { .. })) {
            self.observe(sent, Claim::HasPassword(self.name, password.clone()), opened.is_ok());
        }
        Some(Login { connection: opened.ok()?, password, confirmed_at: Instant::now(), session: None })
    }

    /// Re-authenticates on the same connection (KIP-368).
    async fn renew(&self, login: &mut Login) -> Option<()> {
        let (password, sent) = (self.choose_password(), self.on_send());
        let handshake = SaslHandshakeRequest { mechanism: MECHANISM.name().into() };
        login.connection.call(&handshake, TIMEOUT).await.ok().filter(|it| !it.error_code.is_error())?;
        let message = |bytes: Vec<u8>| SaslAuthenticateRequest { auth_bytes: bytes.into(), ..Default::default() };
        let mut scram = ScramClient::new(MECHANISM, self.name, &password, &self.rng.next_u64().to_le_bytes());
        let challenge = login.connection.call(&message(scram.first_message()), TIMEOUT).await.ok()?;
        let proof = message(scram.final_message(&challenge.auth_bytes).ok()?);
        let is_accepted = !login.connection.call(&proof, TIMEOUT).await.ok()?.error_code.is_error();
        self.observe(sent, Claim::HasPassword(self.name, password), is_accepted);
        login.confirmed_at = Instant::now();
        is_accepted.then(|| self.count("renewed logins"))
    }

    /// Sends a request, and reports a violation if it gets a response although the login had expired or was revoked.
    async fn call<R: Request>(&self, login: &Login, version: i16, request: &R) -> Option<(R::Response, Sent)> {
        let (has_expired, sent) = (login.has_expired(), self.on_send());
        let changes = self.cluster.security.model().password_changes.get(self.name).copied().unwrap_or(1);
        if login.password != password(self.name, changes) {
            self.count("revoked logins");
        }
        let pending = login.connection.send_up_to(version, request, Instant::now() + TIMEOUT).ok()?;
        let response = pending.recv().await.ok();
        if response.is_some() {
            // A broker may respond only for as long as it has not learned of a new password.
            self.observe(sent, Claim::HasPassword(self.name, login.password.clone()), true);
        }
        if has_expired {
            self.count("expired logins");
            if response.is_some() {
                self.report(format_args!("answered {} after the login of {} had expired", R::API, self.name));
            }
        }
        Some((response?, sent))
    }

    /// Returns the id of the test topic and one of its partitions, preferably one that the broker leads.
    fn choose_partition(&self) -> Option<(Uuid, i32)> {
        let image = self.cluster.hosts[self.host].node()?.broker.image();
        let topic = image.topics().named(TOPIC)?;
        let led = topic.partitions().filter(|(_, it)| it.state.leader.map(host_of) == Some(self.host));
        let led: Vec<_> = led.map(|(index, _)| index.0).collect();
        Some((topic.id.0, if led.is_empty() { 0 } else { *self.rng.pick(&led) }))
    }

    async fn produce(&self, login: &Login) -> Option<()> {
        let (topic_id, index) = self.choose_partition()?;
        let writer = FIRST_WRITER + self.cluster.security.model().next_id();
        let id = RecordId { writer, partition: PartitionIndex(index), sequence: 0 };
        let value = id.encode(0);
        let batch = BatchBuilder::new().record(self.world.clock.now(), Some(&value), Some(&value), &[]).build();
        let records = Bytes::from(batch.parts().map(|part| &part[..]).concat());
        let partition_data = vec![PartitionProduceData { index, records: Some(records.into()), ..Default::default() }];
        let topic_data = vec![TopicProduceData { name: TOPIC.into(), topic_id, partition_data, ..Default::default() }];
        let request = ProduceRequest { acks: -1, timeout_ms: 1_000, topic_data, ..Default::default() };

        let has_expired = login.has_expired();
        self.cluster.history().in_flight += 1;
        let response = self.call(login, *self.rng.pick(&VERSIONS), &request).await;
        let result = response.as_ref().map(|(response, _)| &response.responses[0].partition_responses[0]);
        let offset = result.filter(|it| !it.error_code.is_error()).map(|it| Offset(it.base_offset));
        self.cluster.on_send_result(id, offset.ok_or(ClientError::NoResponse));
        let is_denied = result.is_some_and(|it| it.error_code == ErrorCode::TopicAuthorizationFailed);
        if is_denied || has_expired {
            self.cluster.security.model().forbidden_records.push(id);
        }
        let (_, sent) = response?;
        if is_denied || offset.is_some() {
            self.observe(sent, Claim::IsAllowed(self.access(Operation::Write, ResourceType::Topic, TOPIC)), !is_denied);
        }
        Some(())
    }

    /// Continues the connection's fetch session, or starts one.
    async fn fetch(&self, login: &mut Login) -> Option<()> {
        let ((topic_id, partition), version) = (self.choose_partition()?, *self.rng.pick(&VERSIONS));
        let new = FetchSession { id: 0, epoch: 0, version, topic_id, partition, offset: 0 };
        let mut session = login.session.take().unwrap_or(new);
        // Most incremental requests name no partition, so the broker has only the session to authorize.
        let request = session.request(session.id == 0 || self.rng.chance(40));
        let (response, sent) = self.call(login, session.version, &request).await?;
        if response.error_code.is_error() {
            self.report(format_args!("rejected the fetch session of {}: {}", self.name, response.error_code));
            return None;
        }
        // A response without the partition means that it is readable and has not changed.
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let code = data.map_or(ErrorCode::None, |data| data.error_code);
        if matches!(code, ErrorCode::None | ErrorCode::TopicAuthorizationFailed) {
            let access = self.access(Operation::Read, ResourceType::Topic, TOPIC);
            self.observe(sent, Claim::IsAllowed(access), !code.is_error());
            session.offset = data.map_or(session.offset, |data| data.high_watermark.max(session.offset));
            (session.id, session.epoch) = (response.session_id, session.epoch + 1);
            login.session = Some(session).filter(|session| session.id != 0);
            self.cluster.security.model().sessions.extend(login.session.map(|it| ((self.name, self.host), it)));
        }
        Some(())
    }

    /// Tries to continue or to close the other user's fetch session on the same broker.
    async fn attack_session(&self, login: &Login) -> Option<()> {
        let victim = USERS.into_iter().find(|user| *user != self.name).expect("there are two users");
        let session = self.cluster.security.model().sessions.get(&(victim, self.host)).copied();
        let Some(session) = session else { return Some(()) };
        if self.rng.chance(30) {
            // The response reveals nothing. If this closed the session, its owner's next fetch reports it.
            let close = FetchSession { epoch: -1, ..session }.request(false);
            return self.call(login, session.version, &close).await.map(drop);
        }
        let code = self.call(login, session.version, &session.request(false)).await?.0.error_code;
        self.count("fetch session attacks");
        if code != ErrorCode::FetchSessionIdNotFound {
            self.report(format_args!("let {} use the fetch session of {victim}: {code}", self.name));
        }
        Some(())
    }

    /// Changes a setting of a new group, or creates an ACL for it. The broker forwards either to the controller.
    async fn change_metadata(&self, login: &Login) -> Option<()> {
        let group = format!("{}-{}", self.name, self.cluster.security.model().next_id());
        let is_acl = self.rng.chance(40);
        let access = match is_acl {
            true => self.access(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME),
            false => self.access(Operation::AlterConfigs, ResourceType::Group, &group),
        };
        self.cluster.security.model().on_change_requested(self.cluster, &group, &access);
        let (code, sent) = if is_acl {
            let (response, sent) = self.call(login, i16::MAX, &create_acl_request(&unused_acl(&group))).await?;
            (response.results[0].error_code, sent)
        } else {
            let (response, sent) = self.call(login, i16::MAX, &alter_group_request(&group)).await?;
            (response.responses[0].error_code, sent)
        };
        match code {
            ErrorCode::None | ErrorCode::ClusterAuthorizationFailed | ErrorCode::GroupAuthorizationFailed => {
                self.observe(sent, Claim::IsAllowed(access), !code.is_error());
            }
            code if code.is_retriable() => {}
            code => self.report(format_args!("returned {code} for {access:?}")),
        }
        let controller = self.cluster.hosts[self.host].node()?.broker.image().cluster().controller?;
        if !code.is_error() && host_of(controller.node) != self.host {
            self.count("forwarded changes");
        }
        Some(())
    }

    fn access(&self, operation: Operation, resource_type: ResourceType, name: &str) -> Access {
        Access { user: self.name, operation, resource_type, name: name.to_owned() }
    }

    fn on_send(&self) -> Sent {
        self.cluster.security.model().on_send(self.cluster, self.host)
    }

    fn observe(&self, sent: Sent, claim: Claim, is_true: bool) {
        self.cluster.security.model().on_response(self.cluster, sent, claim, is_true);
    }

    fn count(&self, name: &'static str) {
        self.cluster.security.model().count(name);
    }

    fn broker(&self) -> &'static str {
        NAMES[self.host]
    }

    fn report(&self, problem: std::fmt::Arguments<'_>) {
        self.cluster.report_violation(format!("{} {problem}", self.broker()));
    }
}

impl FetchSession {
    fn request(self, names_partition: bool) -> FetchRequest {
        let Self { id, epoch, topic_id, partition, offset, .. } = self;
        let partition =
            FetchPartition { partition, fetch_offset: offset, partition_max_bytes: 1, ..Default::default() };
        let topic = FetchTopic { topic: TOPIC.into(), topic_id, partitions: vec![partition], ..Default::default() };
        let (topics, max_wait_ms) = (Vec::from_iter(names_partition.then_some(topic)), 50);
        FetchRequest { max_wait_ms, min_bytes: 1, session_id: id, session_epoch: epoch, topics, ..Default::default() }
    }
}

/// Returns an ACL for `group` that affects no client.
fn unused_acl(group: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Group,
        pattern_type: PatternType::Literal,
        name: group.into(),
        principal: "User:nobody".into(),
        host: "*".into(),
        operation: Operation::Read,
        effect: Effect::Allow,
    }
}

fn alter_group_request(group: &str) -> IncrementalAlterConfigsRequest {
    let (name, value) = ("consumer.session.timeout.ms".into(), Some("45000".into()));
    let resource = AlterConfigsResource {
        resource_type: GROUP_CONFIG,
        resource_name: group.into(),
        configs: vec![AlterableConfig { name, value, ..Default::default() }],
        ..Default::default()
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() }
}
