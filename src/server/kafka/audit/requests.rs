//! Describes each Kafka request that changes something: its resources, and the result for each of them.

use super::{Audited, Changes, Results};
use crate::base::ids::Uuid;
use crate::base::quote::excerpt;
use crate::kafka_wire::messages::add_raft_voter::AddRaftVoterRequest;
use crate::kafka_wire::messages::alter_client_quotas::AlterClientQuotasRequest;
use crate::kafka_wire::messages::alter_configs::AlterConfigsRequest;
use crate::kafka_wire::messages::alter_partition_reassignments::AlterPartitionReassignmentsRequest;
use crate::kafka_wire::messages::alter_replica_log_dirs::AlterReplicaLogDirsRequest;
use crate::kafka_wire::messages::alter_share_group_offsets::AlterShareGroupOffsetsRequest;
use crate::kafka_wire::messages::alter_user_scram_credentials::AlterUserScramCredentialsRequest;
use crate::kafka_wire::messages::create_acls::CreateAclsRequest;
use crate::kafka_wire::messages::create_partitions::CreatePartitionsRequest;
use crate::kafka_wire::messages::create_topics::CreateTopicsRequest;
use crate::kafka_wire::messages::delete_acls::DeleteAclsRequest;
use crate::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use crate::kafka_wire::messages::delete_records::DeleteRecordsRequest;
use crate::kafka_wire::messages::delete_share_group_offsets::DeleteShareGroupOffsetsRequest;
use crate::kafka_wire::messages::delete_topics::DeleteTopicsRequest;
use crate::kafka_wire::messages::elect_leaders::ElectLeadersRequest;
use crate::kafka_wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;
use crate::kafka_wire::messages::leave_group::LeaveGroupRequest;
use crate::kafka_wire::messages::offset_commit::OffsetCommitRequest;
use crate::kafka_wire::messages::offset_delete::OffsetDeleteRequest;
use crate::kafka_wire::messages::remove_raft_voter::RemoveRaftVoterRequest;
use crate::kafka_wire::messages::unregister_broker::UnregisterBrokerRequest;
use crate::kafka_wire::messages::update_features::UpdateFeaturesRequest;
use crate::kafka_wire::messages::write_txn_markers::WriteTxnMarkersRequest;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::{CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};
use crate::server::audit::{describe_setting, describe_throttle, resource_name};
use crate::server::kafka::request::context::RequestContext;

/// The start of the client id that Kafka's `AdminClient` and the tools built on it have by default.
const ADMIN_CLIENT_ID_PREFIX: &str = "adminclient";

/// The most items of a list that an event names. More would not fit in its detail.
const MAX_LISTED_ITEMS: usize = 64;

impl Audited for CreateTopicsRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let results = Results::new(response.topics.iter().map(|it| (&it.name, it.error_code)));
        for topic in &self.topics {
            let sizes =
                [format!("partitions={}", topic.num_partitions), format!("replicas={}", topic.replication_factor)];
            let settings = topic.configs.iter().map(|it| describe_setting(&it.name, or_empty(it.value.as_ref())));
            let details = sizes.into_iter().chain(settings);
            changes.add_list(&topic_resource(&topic.name), details, results.get(&&topic.name));
        }
    }
}

impl Audited for DeleteTopicsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        // A request that times out or is abandoned has no names for the topics that it identifies by id.
        let name_or_id = |name: Option<&Text>, id: Uuid| match name.filter(|name| !name.is_empty()) {
            Some(name) => topic_resource(name),
            None => topic_resource(&changes.find_topic_name(id).unwrap_or_else(|| id.to_string())),
        };
        for topic in &response.responses {
            changes.add(&name_or_id(topic.name.as_ref(), topic.topic_id), "", Some(topic.error_code));
        }
        if response.responses.is_empty() {
            for topic in &self.topics {
                changes.add(&name_or_id(topic.name.as_ref(), topic.topic_id), "", None);
            }
            for name in &self.topic_names {
                changes.add(&topic_resource(name), "", None);
            }
        }
    }
}

impl Audited for CreatePartitionsRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let results = Results::new(response.results.iter().map(|it| (&it.name, it.error_code)));
        for topic in &self.topics {
            let detail = format!("partitions={}", topic.count);
            changes.add(&topic_resource(&topic.name), &detail, results.get(&&topic.name));
        }
    }
}

impl Audited for DeleteRecordsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.name, it.partition_index), it.error_code))
        });
        let results = Results::new(codes);

        for topic in &self.topics {
            let resource = topic_resource(&topic.name);
            for partition in &topic.partitions {
                let detail = format!("partition {} before offset {}", partition.partition_index, partition.offset);
                changes.add(&resource, &detail, results.get(&(&topic.name, partition.partition_index)));
            }
        }
    }
}

impl Audited for WriteTxnMarkersRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.markers.iter().flat_map(|marker| {
            marker.topics.iter().flat_map(move |topic| {
                let key = move |index: i32| (marker.producer_id, &topic.name, index);
                topic.partitions.iter().map(move |it| (key(it.partition_index), it.error_code))
            })
        });
        let results = Results::new(codes);
        for marker in &self.markers {
            let decision = if marker.transaction_result { "commit" } else { "abort" };
            let dry_run = if marker.validate_only { " (validate only)" } else { "" };
            let producer = marker.producer_id;
            for topic in &marker.topics {
                let resource = topic_resource(&topic.name);
                for index in &topic.partition_indexes {
                    let detail = format!("{decision} producer {producer} in partition {index}{dry_run}");
                    changes.add(&resource, &detail, results.get(&(producer, &topic.name, *index)));
                }
            }
        }
    }
}

impl Audited for CreateAclsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        for (position, acl) in self.creations.iter().enumerate() {
            let codes = [acl.permission_type, acl.operation, acl.resource_pattern_type];
            let detail = describe_acl(&acl.principal, &acl.host, codes);
            let code = response.results.get(position).map(|it| it.error_code);
            changes.add(&acl_resource(acl.resource_type, &acl.resource_name), &detail, code);
        }
    }
}

impl Audited for DeleteAclsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        for (position, filter) in self.filters.iter().enumerate() {
            let result = response.filter_results.get(position);
            let deleted = result.map(|it| it.matching_acls.as_slice()).unwrap_or_default();
            for acl in deleted {
                let detail =
                    describe_acl(&acl.principal, &acl.host, [acl.permission_type, acl.operation, acl.pattern_type]);
                changes.add(&acl_resource(acl.resource_type, &acl.resource_name), &detail, Some(acl.error_code));
            }
            if deleted.is_empty() {
                let principal = filter.principal_filter.as_deref().unwrap_or("ANY");
                let host = filter.host_filter.as_deref().unwrap_or("ANY");
                let name = filter.resource_name_filter.as_deref().unwrap_or("ANY");
                let codes = [filter.permission_type, filter.operation, filter.pattern_type_filter];
                let detail = format!("filter {}", describe_acl(principal, host, codes));
                changes.add(&acl_resource(filter.resource_type_filter, name), &detail, result.map(|it| it.error_code));
            }
        }
    }
}

impl Audited for AlterConfigsRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.responses.iter().map(|it| ((it.resource_type, &it.resource_name), it.error_code));
        let results = Results::new(codes);
        for resource in &self.resources {
            let settings = resource.configs.iter().map(|it| describe_setting(&it.name, or_empty(it.value.as_ref())));
            let code = results.get(&(resource.resource_type, &resource.resource_name));
            changes.add_list(&config_resource(resource.resource_type, &resource.resource_name), settings, code);
        }
    }
}

impl Audited for IncrementalAlterConfigsRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.responses.iter().map(|it| ((it.resource_type, &it.resource_name), it.error_code));
        let results = Results::new(codes);
        for resource in &self.resources {
            let settings = resource.configs.iter().map(|it| {
                let setting = describe_config(resource.resource_type, &it.name, or_empty(it.value.as_ref()));
                match it.config_operation {
                    1 => format!("unset {}", excerpt(&it.name)),
                    2 => format!("append {setting}"),
                    3 => format!("subtract {setting}"),
                    _ => setting,
                }
            });
            let code = results.get(&(resource.resource_type, &resource.resource_name));
            changes.add_list(&config_resource(resource.resource_type, &resource.resource_name), settings, code);
        }
    }
}

impl Audited for AlterReplicaLogDirsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.results.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.topic_name, it.partition_index), it.error_code))
        });
        let results = Results::new(codes);

        let throttle = describe_throttle(u64::try_from(self.throttle_rate).unwrap_or(0));
        for dir in &self.dirs {
            for topic in &dir.topics {
                let resource = topic_resource(&topic.name);
                for index in &topic.partitions {
                    let detail = format!("partition {index} to {}{throttle}", excerpt(&dir.path));
                    changes.add(&resource, &detail, results.get(&(&topic.name, *index)));
                }
            }
        }
    }
}

impl Audited for ElectLeadersRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let kind = if self.election_type == 0 { "preferred" } else { "unclean" };
        for topic in &response.replica_election_results {
            let resource = topic_resource(&topic.topic);
            for partition in &topic.partition_result {
                let detail = format!("{kind} election in partition {}", partition.partition_id);
                changes.add(&resource, &detail, Some(partition.error_code));
            }
        }
        if response.replica_election_results.is_empty() {
            let detail = format!("{kind} election");
            let code = Some(response.error_code);
            match &self.topic_partitions {
                Some(topics) => topics.iter().for_each(|it| changes.add(&topic_resource(&it.topic), &detail, code)),
                None => changes.add(&cluster_resource(), &detail, code),
            }
        }
    }
}

impl Audited for AlterPartitionReassignmentsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.name, it.partition_index), it.error_code))
        });
        let results = Results::new(codes).or(response.error_code);

        for topic in &self.topics {
            let resource = topic_resource(&topic.name);
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let detail = match &partition.replicas {
                    Some(replicas) => {
                        format!("partition {index} to nodes {}", join(replicas.iter().map(i32::to_string)))
                    }
                    None => format!("cancel in partition {index}"),
                };
                changes.add(&resource, &detail, results.get(&(&topic.name, index)));
            }
        }
    }
}

impl Audited for DeleteGroupsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let results = Results::new(response.results.iter().map(|it| (&it.group_id, it.error_code)));
        for group in &self.groups_names {
            changes.add(&group_resource(group), "", results.get(&group));
        }
    }
}

impl Audited for LeaveGroupRequest {
    /// A member that leaves sends its own member id. An administrator names a static member by its instance id alone.
    fn is_change(&self, _: &RequestContext) -> bool {
        self.members.iter().any(|member| member.member_id.is_empty() && member.group_instance_id.is_some())
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let resource = group_resource(&self.group_id);
        let codes = response.members.iter().map(|it| (it.group_instance_id.as_ref(), it.error_code));
        let results = Results::new(codes).or(response.error_code);
        for member in &self.members {
            let instance = member.group_instance_id.as_ref();
            let detail = format!("remove member {}", excerpt(instance.unwrap_or(&member.member_id)));
            changes.add(&resource, &detail, results.get(&instance));
        }
    }
}

impl Audited for OffsetCommitRequest {
    /// A commit from outside the group is either a reset, or the commit of a consumer that assigns its own partitions.
    /// The protocol does not distinguish them. A tool commits once and a consumer again and again, so only the first
    /// such commit of a connection is recorded, unless the client is an `AdminClient`.
    fn is_change(&self, context: &RequestContext) -> bool {
        if self.generation_id_or_member_epoch >= 0 {
            return false;
        }
        let is_first = context.client.audited_group.borrow().as_ref() != Some(&self.group_id);
        is_first || context.client_id().starts_with(ADMIN_CLIENT_ID_PREFIX)
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.name, topic.topic_id.0, it.partition_index), it.error_code))
        });
        let results = Results::new(codes);
        let resource = group_resource(&self.group_id);
        for topic in &self.topics {
            let name = changes.find_topic_name(topic.topic_id).unwrap_or_else(|| excerpt(&topic.name).to_string());
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let detail = format!("{name}-{index} to offset {}", partition.committed_offset);
                changes.add(&resource, &detail, results.get(&(&topic.name, topic.topic_id.0, index)));
            }
        }

        // A tool repeats a reset that has failed, so only a success ends the recording.
        if results.codes.values().any(|code| *code == ErrorCode::None) {
            changes.context.client.audited_group.replace(Some(self.group_id.detached()));
        }
    }
}

impl Audited for OffsetDeleteRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.name, it.partition_index), it.error_code))
        });
        let results = Results::new(codes).or(response.error_code);
        let resource = group_resource(&self.group_id);
        for topic in &self.topics {
            for partition in &topic.partitions {
                let detail = format!("{}-{}", excerpt(&topic.name), partition.partition_index);
                changes.add(&resource, &detail, results.get(&(&topic.name, partition.partition_index)));
            }
        }
    }
}

impl Audited for AlterShareGroupOffsetsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((&topic.topic_name, it.partition_index), it.error_code))
        });
        let results = Results::new(codes).or(response.error_code);
        let resource = group_resource(&self.group_id);
        for topic in &self.topics {
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let detail = format!("{}-{index} to offset {}", excerpt(&topic.topic_name), partition.start_offset);
                changes.add(&resource, &detail, results.get(&(&topic.topic_name, index)));
            }
        }
    }
}

impl Audited for DeleteShareGroupOffsetsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let codes = response.responses.iter().map(|it| (&it.topic_name, it.error_code));
        let results = Results::new(codes).or(response.error_code);
        let resource = group_resource(&self.group_id);
        for topic in &self.topics {
            changes.add(&resource, &excerpt(&topic.topic_name).to_string(), results.get(&&topic.topic_name));
        }
    }
}

impl Audited for AlterClientQuotasRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        for (position, entry) in self.entries.iter().enumerate() {
            let entity = entry.entity.iter().map(|part| {
                format!(
                    "{}={}",
                    excerpt(&part.entity_type),
                    excerpt(part.entity_name.as_deref().unwrap_or("<default>"))
                )
            });
            let operations = entry.ops.iter().map(|it| {
                let key = excerpt(&it.key);
                if it.remove { format!("unset {key}") } else { format!("{key}={}", it.value) }
            });
            let code = response.entries.get(position).map(|it| it.error_code);
            changes.add_list(&resource_name("QUOTA", &join(entity)), operations, code);
        }
    }
}

impl Audited for AlterUserScramCredentialsRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let results = Results::new(response.results.iter().map(|it| (&it.user, it.error_code)));
        let deletions = self.deletions.iter().map(|it| (&it.name, "delete", it.mechanism));
        let upsertions = self.upsertions.iter().map(|it| (&it.name, "set", it.mechanism));
        for (user, operation, mechanism) in deletions.chain(upsertions) {
            let mechanism = match mechanism {
                1 => "SCRAM-SHA-256",
                2 => "SCRAM-SHA-512",
                _ => "an unknown mechanism",
            };
            changes.add(&resource_name("USER", user), &format!("{operation} {mechanism}"), results.get(&user));
        }
    }
}

impl Audited for UpdateFeaturesRequest {
    fn is_change(&self, _: &RequestContext) -> bool {
        !self.validate_only
    }

    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        let results = Results::new(response.results.iter().map(|it| (&it.feature, it.error_code)));
        for update in &self.feature_updates {
            // From version 2 on, the response has only an overall result.
            let code = results.get(&&update.feature).filter(|code| code.is_error()).unwrap_or(response.error_code);
            let detail = format!("{}={}", excerpt(&update.feature), update.max_version_level);
            changes.add(&cluster_resource(), &detail, Some(code));
        }
    }
}

impl Audited for UnregisterBrokerRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        changes.add(&resource_name("NODE", &self.broker_id.to_string()), "", Some(response.error_code));
    }
}

impl Audited for AddRaftVoterRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        changes.add(&resource_name("NODE", &self.voter_id.to_string()), "", Some(response.error_code));
    }
}

impl Audited for RemoveRaftVoterRequest {
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
        changes.add(&resource_name("NODE", &self.voter_id.to_string()), "", Some(response.error_code));
    }
}

fn topic_resource(name: &str) -> String {
    resource_name(ResourceType::Topic, name)
}

fn group_resource(name: &str) -> String {
    resource_name(ResourceType::Group, name)
}

fn cluster_resource() -> String {
    resource_name(ResourceType::Cluster, CLUSTER_NAME)
}

fn acl_resource(resource_type: i8, name: &str) -> String {
    resource_name(ResourceType::from_code(resource_type).map_or("ANY", ResourceType::name), name)
}

/// Names a resource of the configuration APIs, whose type codes differ from those of ACLs.
fn config_resource(resource_type: i8, name: &str) -> String {
    match resource_type {
        2 => topic_resource(name),
        4 if name.is_empty() => cluster_resource(),
        4 => resource_name("NODE", name),
        8 => resource_name("LOGGER", name),
        32 => group_resource(name),
        _ => resource_name("UNKNOWN", name),
    }
}

/// Formats a new value in a resource of the configuration APIs. The log level is in no table of keys, but is no secret.
fn describe_config(resource_type: i8, name: &str, value: &str) -> String {
    let is_log_level = resource_type == 8 && name == "root";
    if is_log_level { format!("{name}={}", excerpt(value)) } else { describe_setting(name, value) }
}

fn describe_acl(principal: &str, host: &str, [effect, operation, pattern_type]: [i8; 3]) -> String {
    let effect = Effect::from_code(effect).map_or("ANY", Effect::name);
    let operation = Operation::from_code(operation).map_or("ANY", Operation::name);
    let pattern_type = PatternType::from_code(pattern_type).map_or("ANY", PatternType::name);
    format!("{effect} {} {operation} from {} ({pattern_type})", excerpt(principal), excerpt(host))
}

fn or_empty(text: Option<&Text>) -> &str {
    text.map_or("", Text::as_str)
}

fn join(mut items: impl Iterator<Item = String>) -> String {
    let mut listed: Vec<String> = items.by_ref().take(MAX_LISTED_ITEMS).collect();
    listed.extend(items.next().map(|_| "...".to_owned()));
    listed.join(", ")
}
