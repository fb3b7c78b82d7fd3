//! Which handler answers which API, as in Kafka's `KafkaApis`. One line each; `ApiVersions` lists exactly these.
//! `api/mod.rs` says what else a new one needs.
//!
//! Produce requests that arrive together are answered together, before anything else is done for this client: also if
//! that takes time because a worker has to open their batches, or a coordinator to confirm their transaction. So its
//! appends are made in the order of its requests.

use std::future::Future;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::answers::{Answer, Answers};
use super::api;
use super::api::produce::Together;
use super::connection::Answerer;
use super::disconnect::DisconnectReason;
use super::request_context::{Client, RequestContext};
use super::request_times::ReactorTimes;
use super::stalled_producer::StalledProducer;
use crate::wire::header::HeaderError;
use crate::wire::messages::produce::ProduceRequest;
use crate::wire::{ApiKey, Message, Request, RequestHeader};

/// Declares the handlers: `at_once` returns its response, `later` returns a future of it, `itself` chooses between the
/// two. Produce requests are answered `together` with those that arrive with them, see [`Dispatch`].
macro_rules! apis {
    (Produce => together; $($api:ident => $how:ident $module:ident;)*) => {
        /// The APIs that are served, in the order of their numbers.
        pub const SERVED: &[ApiKey] = &[ApiKey::Produce, $(ApiKey::$api,)*];

        /// Answers any request but one to produce.
        fn answer(client: Rc<Client>, header: RequestHeader, body: Bytes) -> Result<Answer, DisconnectReason> {
            match header.api {
                $(ApiKey::$api => {
                    $how(RequestContext::new(client, header, api::$module::NEEDS), body, api::$module::answer)
                })*
                api => Err(DisconnectReason::NotServed { api }),
            }
        }
    };
}

apis! {
    Produce => together;
    Fetch => itself fetch;
    ListOffsets => later list_offsets;
    Metadata => later metadata;
    OffsetCommit => later offset_commit;
    OffsetFetch => later offset_fetch;
    FindCoordinator => later find_coordinator;
    JoinGroup => later join_group;
    Heartbeat => later heartbeat;
    LeaveGroup => later leave_group;
    SyncGroup => later sync_group;
    DescribeGroups => later describe_groups;
    ListGroups => later list_groups;
    ApiVersions => at_once api_versions;
    CreateTopics => later create_topics;
    DeleteTopics => later delete_topics;
    DeleteRecords => later delete_records;
    InitProducerId => later init_producer_id;
    OffsetForLeaderEpoch => later offset_for_leader_epoch;
    AddPartitionsToTxn => later add_partitions_to_txn;
    AddOffsetsToTxn => later add_offsets_to_txn;
    EndTxn => later end_txn;
    WriteTxnMarkers => later write_txn_markers;
    TxnOffsetCommit => later txn_offset_commit;
    DescribeAcls => at_once describe_acls;
    DescribeConfigs => at_once describe_configs;
    AlterConfigs => later alter_configs;
    DescribeLogDirs => later describe_log_dirs;
    CreatePartitions => later create_partitions;
    DeleteGroups => later delete_groups;
    ElectLeaders => later elect_leaders;
    IncrementalAlterConfigs => later incremental_alter_configs;
    AlterPartitionReassignments => later alter_partition_reassignments;
    ListPartitionReassignments => at_once list_partition_reassignments;
    OffsetDelete => later offset_delete;
    DescribeClientQuotas => at_once describe_client_quotas;
    DescribeUserScramCredentials => at_once describe_user_scram_credentials;
    DescribeQuorum => later describe_quorum;
    UpdateFeatures => later update_features;
    DescribeCluster => at_once describe_cluster;
    DescribeProducers => at_once describe_producers;
    UnregisterBroker => later unregister_broker;
    DescribeTransactions => later describe_transactions;
    ListTransactions => later list_transactions;
    ConsumerGroupHeartbeat => later consumer_group_heartbeat;
    ConsumerGroupDescribe => later consumer_group_describe;
    ListConfigResources => at_once list_config_resources;
    DescribeTopicPartitions => at_once describe_topic_partitions;
    AddRaftVoter => later add_raft_voter;
    RemoveRaftVoter => later remove_raft_voter;
}

/// Answers one client's requests.
pub struct Dispatch {
    client: Rc<Client>,
    /// Produce requests that are to be answered together.
    producing: Vec<(RequestContext, ProduceRequest)>,
    /// Those that are being prepared, and what was taken after them.
    preparing: Option<LocalBoxFuture<'static, Together>>,
    next: Option<Taken>,
    times: ReactorTimes,
    stalled: StalledProducer,
    /// Changes when the port is being closed.
    closing: watch::Receiver<()>,
}

/// A request that is not a produce request, or why it is none at all.
type Taken = Result<(RequestHeader, Bytes), DisconnectReason>;

impl Dispatch {
    pub fn new(client: Rc<Client>, times: ReactorTimes, closing: watch::Receiver<()>) -> Self {
        Self {
            client,
            producing: Vec::new(),
            preparing: None,
            next: None,
            times,
            stalled: StalledProducer::No,
            closing,
        }
    }

    /// Carries out the produce requests, or begins to.
    fn produce(&mut self, answers: &mut Answers) -> Result<(), DisconnectReason> {
        match Together::check(std::mem::take(&mut self.producing)) {
            Some(together) if together.is_unprepared() => self.preparing = Some(Box::pin(together.prepare())),
            Some(together) => together.append(answers)?,
            None => {}
        }
        Ok(())
    }

    fn answer(&self, taken: Taken) -> Result<Answer, DisconnectReason> {
        match taken {
            Ok((header, body)) => {
                self.client
                    .coordinator_lookups
                    .update(|count| count + u64::from(header.api == ApiKey::FindCoordinator));
                answer(self.client.clone(), header, body)
            }
            Err(DisconnectReason::Header(HeaderError::UnsupportedVersion {
                api: ApiKey::ApiVersions,
                correlation_id,
                ..
            })) => {
                let (header, response) = api::api_versions::unknown_version(correlation_id);
                let (client, needs) = (self.client.clone(), api::api_versions::NEEDS);
                Ok(Answer::Ready(RequestContext::new(client, header, needs).encode(&response)?))
            }
            Err(error) => Err(error),
        }
    }
}

impl Answerer for Dispatch {
    /// Puts off a produce request, to be answered together with others; before anything else, answers those.
    ///
    /// Every request of a connection passes here. So this is the place for SASL authentication, which Kafka has in
    /// `SaslServerAuthenticator` and which is not served yet; `src/lib.rs` lists what else that needs.
    fn take(&mut self, frame: Bytes, answers: &mut Answers) -> Result<(), DisconnectReason> {
        let taken = match RequestHeader::decode(frame) {
            Ok((header, body)) if header.api == ApiKey::Produce => match ProduceRequest::decode(header.version, body) {
                Ok(request) => {
                    let client = self.client.clone();
                    self.producing.push((RequestContext::new(client, header, api::produce::NEEDS), request));
                    return Ok(());
                }
                Err(error) => Err(error.into()),
            },
            other => other.inspect(|(header, _)| self.stalled.on_request(header)).map_err(DisconnectReason::from),
        };
        self.produce(answers)?; // also if this request ends the connection
        if self.is_busy() {
            self.next = Some(taken);
        } else {
            answers.push(self.answer(taken)?);
        }
        Ok(())
    }

    fn settle(&mut self, answers: &mut Answers, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        self.produce(answers)?;
        let Some(preparing) = &mut self.preparing else { return Ok(()) };
        let Poll::Ready(together) = preparing.as_mut().poll(cx) else { return Ok(()) };
        self.preparing = None;
        together.append(answers)?;
        if let Some(taken) = self.next.take() {
            answers.push(self.answer(taken)?);
        }
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.preparing.is_some()
    }

    fn is_closing(&self) -> bool {
        self.closing.has_changed().is_ok_and(|has_changed| has_changed)
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        let is_stalled = self.stalled.poll(cx) && self.client.listener_context.unjudged_broker().has_lost_a_broker();
        if is_stalled { Err(DisconnectReason::StalledProducer) } else { Ok(()) }
    }

    fn answered(&self, requests: impl Iterator<Item = (i16, Instant)>) {
        self.times.answered(requests);
    }
}

fn at_once<R: Request>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(&RequestContext, R) -> R::Response,
) -> Result<Answer, DisconnectReason> {
    let request = R::decode(context.version(), body)?;
    Ok(Answer::Ready(context.encode(&handle(&context, request))?))
}

fn later<R: Request, F: Future<Output = R::Response> + 'static>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(Rc<RequestContext>, R) -> F,
) -> Result<Answer, DisconnectReason> {
    let request = R::decode(context.version(), body)?;
    let context = Rc::new(context);
    let coming = handle(context.clone(), request);
    Ok(Answer::Later(Box::pin(async move { context.encode(&coming.await) })))
}

fn itself<R: Request>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(RequestContext, R) -> Result<Answer, DisconnectReason>,
) -> Result<Answer, DisconnectReason> {
    let request = R::decode(context.version(), body)?;
    handle(context, request)
}
