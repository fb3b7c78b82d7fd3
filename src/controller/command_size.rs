//! Limits the size of a user's command. A broker checks it before it sends the command, whichever port it came from.
//!
//! A command that passes fits in a message to the controller, and has no string that Kafka's protocol could not carry.
//! Its reply fits as well, even if every item fails with an error that quotes it.
//!
//! The handlers of the commands have lower limits for most names, which fail only the item that exceeds them.

use std::collections::BTreeMap;

use super::configs::value_too_long;
use super::{
    AclChange, AlterConfigs, AlterQuotas, AlterReassignments, AlterUsers, Command, ConfigOperation, ConfigTarget,
    CreatePartitions, CreateTopics, Rejection, RejectionCode, RemoteCommand, SourceTopic, TopicNameOrId,
};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::limits::MAX_STRING_BYTES;

/// Maximum size of a user's command. It leaves ample room for the encoding in a peer message.
const MAX_USER_COMMAND_BYTES: usize = 12 * 1024 * 1024;

/// The bytes that one number, id or string adds to the size of a command, besides the text of the string.
const FIELD_BYTES: usize = 8;

/// The number of fields in a remote log.
const REMOTE_LOG_FIELDS: usize = 14;

/// The size of one partition's outcome in a reply, without the topic's name. It fits the longest error message.
const PARTITION_OUTCOME_BYTES: usize = 200;

/// The same for any other item, such as a topic. Its error may name another topic, or explain a setting.
const OUTCOME_BYTES: usize = 512;

/// The most that escaping makes of one byte, as in `\u{1f}`.
const MAX_ESCAPED_BYTES: usize = 6;

impl Command {
    /// Returns roughly how many bytes a user has put in the command.
    pub(crate) fn estimate_bytes(&self) -> usize {
        let mut size = CommandSize::default();
        size.add_command(self);
        size.total
    }

    /// Rejects a user's command if it is too large, if its reply may be, or if one of its strings is too long.
    pub(crate) fn check_size(&self) -> Result<(), Rejection> {
        let mut size = CommandSize::default();
        size.add_command(self);
        if size.longest_value > MAX_STRING_BYTES {
            return Err(value_too_long());
        }
        if size.longest_name > MAX_STRING_BYTES {
            let message = format!("A name has {} bytes, but the limit is {MAX_STRING_BYTES}.", size.longest_name);
            return Err(RejectionCode::InvalidRequest.because(message));
        }
        if size.total > MAX_USER_COMMAND_BYTES {
            return Err(RejectionCode::PolicyViolation.because(format!(
                "The request has about {} bytes, but the limit is {MAX_USER_COMMAND_BYTES}. Send fewer changes at a \
                 time.",
                size.total
            )));
        }
        if size.reply > MAX_PEER_MESSAGE_BYTES {
            return Err(RejectionCode::PolicyViolation.because(format!(
                "The reply to the request could have {} bytes, but the limit is {MAX_PEER_MESSAGE_BYTES}. Send fewer \
                 changes at a time.",
                size.reply
            )));
        }
        Ok(())
    }
}

#[derive(Default)]
struct CommandSize {
    total: usize,
    /// The size of the reply if every item fails.
    reply: usize,
    longest_name: usize,
    /// The length of the longest value of a setting.
    longest_value: usize,
}

impl CommandSize {
    fn add_command(&mut self, command: &Command) {
        // There is no wildcard arm, so that every new command must declare what a user can put in it.
        match command {
            Command::DryRun(command) => self.add_command(command),
            Command::CreateTopics(request) => self.add_new_topics(request),
            Command::CreatePartitions(request) => self.add_new_partitions(request),
            Command::AlterConfigs(request) => self.add_alterations(request),
            Command::AdoptStrays(request) => {
                self.add_name(request.name.as_deref().unwrap_or_default());
                self.add_configs(&request.configs);
            }
            Command::DeleteTopics(request) => {
                self.add_outcomes(request.topics.len());
                for topic in &request.topics {
                    match topic {
                        TopicNameOrId::Name(name) => self.add_name(name),
                        TopicNameOrId::Id(_) => self.add_fields(2),
                    }
                }
            }
            Command::RestoreTopic { name, accepted_losses, .. } => {
                self.add_name(name.as_deref().unwrap_or_default());
                self.add_fields(accepted_losses.len());
            }
            Command::PurgeTopics { topics } => self.add_fields(2 * topics.len()),
            Command::ElectLeaders(request) => {
                self.add_partition_outcomes(request.partitions.as_ref().map_or(0, Vec::len));
                request.partitions.iter().flatten().for_each(|(topic, _)| self.add_name(topic));
            }
            Command::AlterReassignments(request) => self.add_reassignments(request),
            Command::UpdateFeatures(request) => request.updates.iter().for_each(|it| self.add_name(&it.feature)),
            Command::CreateAcls(request) => {
                self.add_outcomes(request.acls.len());
                let names = request.acls.iter().flat_map(|acl| [&acl.name, &acl.principal, &acl.host]);
                names.for_each(|name| self.add_name(name));
            }
            Command::DeleteAcls(request) => {
                self.add_outcomes(request.filters.len());
                let names = request.filters.iter().flat_map(|filter| [&filter.name, &filter.principal, &filter.host]);
                names.for_each(|name| self.add_name(name.as_deref().unwrap_or_default()));
            }
            Command::AlterUsers(request) => self.add_users(request),
            Command::AlterQuotas(request) => self.add_quotas(request),
            Command::CreateMirror { name, source_cluster, spec, .. } => {
                self.add_name(name);
                self.add_name(source_cluster);
                self.total += spec.public_bytes() + spec.client.bytes();
            }
            Command::AlterMirror { spec, .. } => self.total += spec.public_bytes() + spec.client.bytes(),
            Command::PromoteMirror { topics, .. } | Command::FollowSource { topics, .. } => {
                self.add_fields(3 * topics.len());
            }
            Command::DemoteTopics { topics, .. } => self.add_fields(5 * topics.len()),
            Command::SyncMirror { topics, acls, .. } => self.add_source(topics, acls),
            Command::Remote(RemoteCommand::RestoreRemoteTopic { name, configs, partitions, .. }) => {
                self.add_backup(name, configs, partitions.len())
            }
            // These commands have a fixed size, or a node chooses their contents.
            Command::Drain { .. }
            | Command::Remove { .. }
            | Command::Retire { .. }
            | Command::Readmit { .. }
            | Command::PurgeStrays { .. }
            | Command::CancelReplacement { .. }
            | Command::DropDeletedCopies { .. }
            | Command::PurgeExpiredTopics
            | Command::SetSecurityStage(_)
            | Command::PauseMirror { .. }
            | Command::ResumeMirror { .. }
            | Command::DeleteMirror { .. }
            | Command::ReportMirrorProgress { .. }
            | Command::MarkMirror { .. }
            | Command::ClearMirrorLoss { .. }
            | Command::Remote(
                RemoteCommand::ChangeRemoteLogs { .. }
                | RemoteCommand::CreateRemoteStore { .. }
                | RemoteCommand::RenewRemoteClaim { .. }
                | RemoteCommand::ReportRemoteClaim { .. }
                | RemoteCommand::ReportRemoteReader { .. }
                | RemoteCommand::VouchForBroker { .. }
                | RemoteCommand::ForgetRemoteTopics { .. }
                | RemoteCommand::TakeRemoteStore { .. }
                | RemoteCommand::SkipSchemaIds { .. },
            )
            | Command::CreateCluster(_)
            | Command::Activate { .. }
            | Command::AllocateNodeId { .. }
            | Command::ReserveNodeId { .. }
            | Command::Register(_)
            | Command::Unfence(_)
            | Command::Fence(_)
            | Command::ShutDown { .. }
            | Command::ReportHealth(_)
            | Command::ReportLogDirs(_)
            | Command::ReportDiskSize { .. }
            | Command::ReportCordoned { .. }
            | Command::ReportSchemaRegistry { .. }
            | Command::ReportLogs { .. }
            | Command::ReportStrays { .. }
            | Command::ReportSavedStarts { .. }
            | Command::AlterPartitions(_)
            | Command::AllocateProducerIds { .. } => {}
        }
    }

    fn add_new_topics(&mut self, request: &CreateTopics) {
        self.add_outcomes(request.topics.len());
        for topic in &request.topics {
            self.add_name(&topic.name);
            self.add_configs(&topic.configs);
            topic.assignments.iter().for_each(|(_, replicas)| self.add_fields(1 + replicas.len()));
        }
    }

    fn add_new_partitions(&mut self, request: &CreatePartitions) {
        self.add_outcomes(request.topics.len());
        for topic in &request.topics {
            self.add_name(&topic.name);
            topic.assignments.iter().flatten().for_each(|replicas| self.add_fields(1 + replicas.len()));
        }
    }

    fn add_alterations(&mut self, request: &AlterConfigs) {
        self.add_outcomes(request.resources.len());
        for resource in &request.resources {
            match &resource.target {
                ConfigTarget::Topic(name) | ConfigTarget::Group(name) => self.add_name(name),
                ConfigTarget::Cluster | ConfigTarget::Node(_) => self.add_fields(1),
            }
            for (key, operation) in &resource.operations {
                self.add_name(key);
                match operation {
                    ConfigOperation::Set(value) | ConfigOperation::Append(value) | ConfigOperation::Subtract(value) => {
                        self.add_value(value);
                    }
                    ConfigOperation::Delete => {}
                }
            }
        }
    }

    fn add_users(&mut self, request: &AlterUsers) {
        self.add_outcomes(request.users.len());
        for user in &request.users {
            self.add_name(&user.name);
            self.add_fields(user.credentials.len());
            for credential in user.credentials.iter().filter_map(|(_, credential)| credential.as_ref()) {
                self.total += credential.salt.len() + credential.stored_key.len() + credential.server_key.len();
            }
        }
    }

    fn add_reassignments(&mut self, request: &AlterReassignments) {
        self.add_partition_outcomes(request.partitions.len());
        for partition in &request.partitions {
            self.add_name(&partition.topic);
            self.add_fields(partition.replicas.as_ref().map_or(0, Vec::len));
        }
    }

    fn add_quotas(&mut self, request: &AlterQuotas) {
        self.add_outcomes(request.entities.len());
        for alteration in &request.entities {
            alteration.entity.parts().for_each(|(_, name)| self.add_name(name.name().unwrap_or_default()));
            self.add_fields(2 * alteration.values.len());
        }
    }

    fn add_backup(&mut self, name: &str, configs: &BTreeMap<String, String>, partitions: usize) {
        self.add_name(name);
        self.add_fields(REMOTE_LOG_FIELDS * partitions);
        for (key, value) in configs {
            self.add_name(key);
            self.add_value(value);
        }
    }

    /// Counts only the total. One long string must not fail the whole command, and the reply has a bound of its own.
    fn add_source(&mut self, topics: &[SourceTopic], acls: &[AclChange]) {
        for topic in topics {
            self.add_fields(4 + topic.configs.len());
            self.total += topic.name.len();
            self.total += topic.configs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        }
        self.add_fields(3 * acls.len());
        for AclChange { acl, .. } in acls {
            self.total += acl.name.len() + acl.principal.len() + acl.host.len();
        }
    }

    fn add_configs(&mut self, configs: &[(String, String)]) {
        for (key, value) in configs {
            self.add_name(key);
            self.add_value(value);
        }
    }

    fn add_name(&mut self, name: &str) {
        self.longest_name = self.longest_name.max(name.len());
        self.total += FIELD_BYTES + name.len();
        // An outcome repeats the name, and its error quotes it.
        self.reply += name.len() + escaped_len(name);
    }

    fn add_value(&mut self, value: &str) {
        self.longest_value = self.longest_value.max(value.len());
        self.total += FIELD_BYTES + value.len();
        self.reply += escaped_len(value);
    }

    fn add_outcomes(&mut self, count: usize) {
        self.reply += count * OUTCOME_BYTES;
    }

    fn add_partition_outcomes(&mut self, count: usize) {
        self.reply += count * PARTITION_OUTCOME_BYTES;
    }

    fn add_fields(&mut self, count: usize) {
        self.total += count * FIELD_BYTES;
    }
}

/// Returns an upper bound on the length of `text` when an error quotes it.
fn escaped_len(text: &str) -> usize {
    let cost = |byte: u8| match byte {
        b'"' | b'\'' | b'\\' => 2,
        b' '..=b'~' => 1,
        _ => MAX_ESCAPED_BYTES,
    };
    text.bytes().map(cost).sum()
}
