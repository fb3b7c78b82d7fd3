//! DescribeGroups (15), versions 0-6, ConsumerGroupDescribe (69), versions 0-1, ShareGroupDescribe (77), version 1,
//! and StreamsGroupDescribe (89), version 0.
//!
//! DescribeGroups describes classic groups, including their members and assignments. ConsumerGroupDescribe describes
//! KIP-848 groups with their current and target assignments. ShareGroupDescribe describes share groups.
//! StreamsGroupDescribe describes streams groups, with their topologies and tasks.
//!
//! Errors (per group):
//! - GROUP_ID_NOT_FOUND if the group does not exist, or ConsumerGroupDescribe names a classic group. Before version 6,
//!   DescribeGroups reports an unknown group as being in the `Dead` state instead.
//! - MESSAGE_TOO_LARGE if the group does not fit in the budget that all groups of the request share.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
//! - GROUP_AUTHORIZATION_FAILED; TOPIC_AUTHORIZATION_FAILED if a KIP-848 group is assigned a topic that is hidden, or
//!   if a topology has one.
//! - UNSUPPORTED_VERSION from StreamsGroupDescribe if the operator has disabled streams groups.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;

use super::streams_group_heartbeat;
use crate::base::steps::run_each;
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup as ConsumerGroup,
};
use crate::kafka_wire::messages::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup};
use crate::kafka_wire::messages::share_group_describe::{
    DescribedGroup as ShareGroup, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use crate::kafka_wire::messages::streams_group_describe::{
    DescribedGroup as StreamsGroup, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, Topology,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::coordinator::{MAX_COORDINATOR_CALLS, SKIPPED};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: DescribeGroupsRequest,
) -> impl Future<Output = DescribeGroupsResponse> {
    let fields: Fields<DescribedGroup> = |it| (it.error_code, &it.group_id, &mut it.authorized_operations);
    let skip = |group_id: Text| DescribedGroup { error_code: SKIPPED, group_id, ..Default::default() };
    describe_all(context, request.groups, request.include_authorized_operations, describe_classic, skip, fields)
        .map(|groups| DescribeGroupsResponse { groups, ..Default::default() })
}

pub(crate) fn handle_consumer(
    context: Rc<RequestContext>,
    request: ConsumerGroupDescribeRequest,
) -> impl Future<Output = ConsumerGroupDescribeResponse> {
    let fields: Fields<ConsumerGroup> = |it| (it.error_code, &it.group_id, &mut it.authorized_operations);
    let skip = |group_id: Text| ConsumerGroup { error_code: SKIPPED, group_id, ..Default::default() };
    describe_all(context, request.group_ids, request.include_authorized_operations, describe_consumer, skip, fields)
        .map(|groups| ConsumerGroupDescribeResponse { groups, ..Default::default() })
}

pub(crate) fn handle_share(
    context: Rc<RequestContext>,
    request: ShareGroupDescribeRequest,
) -> impl Future<Output = ShareGroupDescribeResponse> {
    let fields: Fields<ShareGroup> = |it| (it.error_code, &it.group_id, &mut it.authorized_operations);
    let skip = |group_id: Text| ShareGroup { error_code: SKIPPED, group_id, ..Default::default() };
    describe_all(context, request.group_ids, request.include_authorized_operations, describe_share, skip, fields)
        .map(|groups| ShareGroupDescribeResponse { groups, ..Default::default() })
}

pub(crate) fn handle_streams(
    context: Rc<RequestContext>,
    request: StreamsGroupDescribeRequest,
) -> impl Future<Output = StreamsGroupDescribeResponse> {
    let fields: Fields<StreamsGroup> = |it| (it.error_code, &it.group_id, &mut it.authorized_operations);
    let skip = |group_id: Text| StreamsGroup { error_code: SKIPPED, group_id, ..Default::default() };
    describe_all(context, request.group_ids, request.include_authorized_operations, describe_streams, skip, fields)
        .map(|groups| StreamsGroupDescribeResponse { groups, ..Default::default() })
}

/// Accesses the error code, id and authorized operations of a group in a response.
type Fields<G> = fn(&mut G) -> (ErrorCode, &Text, &mut i32);

/// Describes each group once, and adds the client's authorized operations if `include_operations` is set.
async fn describe_all<G, F: Future<Output = G>>(
    context: Rc<RequestContext>,
    group_ids: Vec<Text>,
    include_operations: bool,
    describe: fn(&Rc<RequestContext>, Text, Arc<ResponseBudget>) -> F,
    skip: fn(Text) -> G,
    fields: Fields<G>,
) -> Vec<G> {
    let budget = Arc::new(ResponseBudget::default());
    let add_operations = |mut group: G| {
        let (error_code, group_id, operations) = fields(&mut group);
        if include_operations && !error_code.is_error() {
            *operations = context.view().authorized_operations(Resource::Group(group_id));
        }
        group
    };
    let start = |group_id: Text| describe(&context, group_id, Arc::clone(&budget)).map(add_operations);
    run_each(dedup(group_ids, Text::clone), MAX_COORDINATOR_CALLS, start, skip).await
}

fn describe_classic(
    context: &Rc<RequestContext>,
    group_id: Text,
    budget: Arc<ResponseBudget>,
) -> impl Future<Output = DescribedGroup> + use<> {
    let group = group_id.clone();
    let version = context.version();
    let described = context.query_group(&group_id, move |groups, _| groups.describe(&group, version, &budget));
    let on_error = |error_code| DescribedGroup { error_code, group_id, ..Default::default() };
    async move { described.await.unwrap_or_else(on_error) }
}

fn describe_consumer(
    context: &Rc<RequestContext>,
    group_id: Text,
    budget: Arc<ResponseBudget>,
) -> impl Future<Output = ConsumerGroup> + use<> {
    let group = group_id.clone();
    let described =
        context.query_group(&group_id, move |groups, env| groups.describe_consumer_group(env, &group, &budget));
    let on_error = |error_code| ConsumerGroup { error_code, group_id, ..Default::default() };
    let context = Rc::clone(context);
    let authorize = move |group: ConsumerGroup| {
        let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
        let topics = assignments.flat_map(|it| &it.topic_partitions).map(|it| &it.topic_name);
        context.authorize_describe(topics).map(|()| group)
    };
    async move { described.await.and_then(authorize).unwrap_or_else(on_error) }
}

fn describe_share(
    context: &Rc<RequestContext>,
    group_id: Text,
    budget: Arc<ResponseBudget>,
) -> impl Future<Output = ShareGroup> + use<> {
    let group = group_id.clone();
    let described =
        context.query_group(&group_id, move |groups, env| groups.describe_share_group(env, &group, &budget));
    let on_error = |error_code| ShareGroup { error_code, group_id, ..Default::default() };
    let context = Rc::clone(context);
    let authorize = move |group: ShareGroup| {
        let topics = group.members.iter().flat_map(|it| &it.assignment.topic_partitions).map(|it| &it.topic_name);
        context.authorize_describe(topics).map(|()| group)
    };
    async move { described.await.and_then(authorize).unwrap_or_else(on_error) }
}

fn describe_streams(
    context: &Rc<RequestContext>,
    group_id: Text,
    budget: Arc<ResponseBudget>,
) -> impl Future<Output = StreamsGroup> + use<> {
    let group = group_id.clone();
    let pending = if streams_group_heartbeat::is_enabled(context) {
        Ok(context.query_group(&group_id, move |groups, env| groups.describe_streams_group(env, &group, &budget)))
    } else {
        Err(ErrorCode::UnsupportedVersion)
    };
    let context = Rc::clone(context);
    let authorized = async move {
        let group: StreamsGroup = pending?.await?;
        context.authorize_describe(group.topology.iter().flat_map(described_topics))?;
        Ok::<_, ErrorCode>(group)
    };
    let on_error = |error_code| StreamsGroup { error_code, group_id, ..Default::default() };
    async move { authorized.await.unwrap_or_else(on_error) }
}

/// Returns the name of every topic in a streams group's topology.
fn described_topics(topology: &Topology) -> impl Iterator<Item = &Text> {
    topology.subtopologies.iter().flatten().flat_map(|subtopology| {
        let internal = subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics);
        let named = subtopology.source_topics.iter().chain(&subtopology.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}
