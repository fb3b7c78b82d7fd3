//! A model of the ACLs and passwords, against which every response to a restricted user is checked.
//!
//! The model replays the metadata log, so it knows the rules at every index. It evaluates them with its own code. A
//! broker may lag, but must not use rules that are older than the newest ones that it had applied when the request was
//! sent, even if it has restarted since. Each response must therefore agree with the rules at some index between that
//! one and the end of the log at the time of the response (I21).
//!
//! Metadata changes are checked more strictly. Each must be allowed by the rules at its own position in the log, and
//! must name the user who requested it (I22).

use std::collections::{BTreeMap, BTreeSet};
use std::iter::{repeat, repeat_n};
use std::pin::pin;
use std::time::Duration;

use dohle::base::ids::MetadataIndex;
use dohle::grpc::controller::feed_frame::Frame;
use dohle::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::security::ADMIN_USER;
use dohle::metadata::{MetadataBatch, MetadataRecord, codec};
use dohle::quorum::{Controller, SetOnce};
use futures_util::StreamExt;
use tokio::time::sleep;

use super::POLL_INTERVAL;
use super::users::FetchSession;
use crate::cluster::Cluster;
use crate::cluster::history::{History, RecordId};
use crate::cluster::node::NAMES;

/// An address that no client has. ACLs name either this host, the clients' host or all hosts.
pub const OTHER_HOST: &str = "10.0.0.1";

/// An operation that a restricted user attempts on a resource.
#[derive(Clone, Debug)]
pub struct Access {
    pub user: &'static str,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: String,
}

/// A statement about the rules that a response shows to be true or false.
#[derive(Debug)]
pub enum Claim {
    IsAllowed(Access),
    HasPassword(&'static str, String),
    AclExists(Acl),
}

/// The ACLs and passwords at one index of the metadata log.
#[derive(Clone, Default)]
struct Rules {
    acls: BTreeSet<Acl>,
    passwords: BTreeMap<String, Vec<u8>>,
}

impl Rules {
    /// Applies a record, and returns whether it concerns the rules.
    fn apply(&mut self, record: &MetadataRecord) -> bool {
        match record {
            MetadataRecord::AclCreated { acl } => drop(self.acls.insert(acl.clone())),
            MetadataRecord::AclDeleted { acl } => drop(self.acls.remove(acl)),
            MetadataRecord::CredentialChanged { user, credential, .. } if user != ADMIN_USER => {
                self.passwords.insert(user.clone(), credential.as_ref().map(|it| it.salt.clone()).unwrap_or_default());
            }
            _ => return false,
        }
        true
    }

    fn has_match(&self, access: &Access, effect: Effect) -> bool {
        self.acls.iter().any(|acl| {
            let covers_name = match acl.pattern_type {
                PatternType::Literal => *acl.name == *"*" || *acl.name == *access.name,
                PatternType::Prefixed => access.name.starts_with(&*acl.name),
            };
            (acl.effect, acl.resource_type) == (effect, access.resource_type)
                && covers_name
                && [Operation::All, access.operation].contains(&acl.operation)
                && acl.principal.strip_prefix("User:").is_some_and(|name| name == "*" || name == access.user)
                && *acl.host != *OTHER_HOST
        })
    }

    fn allows(&self, access: &Access) -> bool {
        self.has_match(access, Effect::Allow) && !self.has_match(access, Effect::Deny)
    }

    fn confirms(&self, claim: &Claim) -> bool {
        match claim {
            Claim::IsAllowed(access) => self.allows(access),
            Claim::HasPassword(user, password) => self.passwords.get(*user).is_some_and(|it| it == password.as_bytes()),
            Claim::AclExists(acl) => self.acls.contains(acl),
        }
    }
}

/// The state of the cluster at the time when a request was sent to a broker.
#[derive(Clone, Copy)]
pub struct Sent {
    host: usize,
    time: Duration,
    /// The highest metadata index that the broker is known to have applied.
    applied: MetadataIndex,
    /// Whether the cluster had reported that it is locked. Until then, a broker may ignore the ACLs.
    is_locked: bool,
}

/// The evidence about the rules that one response provides.
struct Observation {
    sent: Sent,
    /// The end of the metadata log when the response arrived.
    log_end: MetadataIndex,
    claim: Claim,
    is_true: bool,
}

#[derive(Default)]
pub struct Model {
    /// The rules after each index at which they may have changed.
    rules: BTreeMap<MetadataIndex, Rules>,
    checked_batches: BTreeSet<MetadataIndex>,
    log_end: MetadataIndex,
    /// The highest metadata index seen on each host's broker.
    applied: [MetadataIndex; NAMES.len()],
    observations: Vec<Observation>,
    /// The metadata changes that restricted users have requested, by the unique group name that each refers to. The
    /// flag is set if the request had to be authorized.
    requested: BTreeMap<String, (Access, bool)>,
    /// The records that were denied, or were sent after their login had expired.
    pub forbidden_records: Vec<RecordId>,
    /// How often the administrator has changed each user's password, including a change in progress.
    pub password_changes: BTreeMap<&'static str, u64>,
    /// The latest fetch session of each user on each host.
    pub sessions: BTreeMap<(&'static str, usize), FetchSession>,
    last_id: u16,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Model {
    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// Returns a number that is unique within the run.
    pub fn next_id(&mut self) -> u16 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes the state of the cluster. Call this just before sending a request to the broker on `host`.
    pub fn on_send(&mut self, cluster: &Cluster, host: usize) -> Sent {
        self.update_indexes(cluster);
        let time = turmoil::sim_elapsed().expect("called from a simulated host");
        Sent { host, time, applied: self.applied[host], is_locked: cluster.security.is_locked() }
    }

    /// Records that a restricted user is about to request a metadata change that refers to `group`.
    pub fn on_change_requested(&mut self, cluster: &Cluster, group: &str, access: &Access) {
        // Changes to ACLs are authorized even during an audit.
        let is_enforced = cluster.security.is_locked() || access.resource_type == ResourceType::Cluster;
        self.requested.insert(group.to_owned(), (access.clone(), is_enforced));
    }

    /// Records that a response showed `claim` to be true or false. It is checked at the end of the run.
    pub fn on_response(&mut self, cluster: &Cluster, sent: Sent, claim: Claim, is_true: bool) {
        self.update_indexes(cluster);
        let event = format_args!("{} after index {}: {claim:?} is {is_true}", NAMES[sent.host], sent.applied);
        cluster.trace.with_source("security").event(event);
        match (&claim, is_true) {
            (Claim::IsAllowed(_), true) if !sent.is_locked => return,
            (Claim::IsAllowed(_), true) => self.count("granted requests"),
            (Claim::IsAllowed(_), false) => self.count("denied requests"),
            (Claim::HasPassword(..), false) => self.count("rejected passwords"),
            _ => {}
        }
        self.observations.push(Observation { sent, log_end: self.log_end, claim, is_true });
    }

    fn update_indexes(&mut self, cluster: &Cluster) {
        for (host, applied) in cluster.hosts.iter().zip(&mut self.applied) {
            *applied = host.node().map_or(*applied, |node| node.broker.image().applied().max(*applied));
            self.log_end = self.log_end.max(*applied);
        }
    }

    /// Applies a committed batch to `rules`, which are those before it. Returns the violations in the batch.
    fn on_batch(&mut self, index: MetadataIndex, batch: &MetadataBatch, rules: &mut Rules) -> Vec<String> {
        let (is_new, mut violations) = (self.checked_batches.insert(index), Vec::new());
        self.log_end = self.log_end.max(index);
        let origins = batch.header.origins.iter();
        let principals = origins.flat_map(|origin| repeat_n(origin.principal.as_str(), origin.record_count as usize));
        for (record, principal) in batch.records.iter().zip(principals.chain(repeat(""))) {
            let request = match record {
                MetadataRecord::ConfigSet { scope: ConfigScope::Group(name), .. }
                | MetadataRecord::AclCreated { acl: Acl { name, .. } } => self.requested.get(&**name).cloned(),
                _ => None,
            };
            if let Some((access, true)) = request.as_ref().filter(|(access, _)| is_new && !rules.allows(access)) {
                violations.push(format!("metadata index {index} has a change that the ACLs forbid: {access:?}"));
            }
            let is_rule = rules.apply(record);
            if is_rule {
                self.rules.insert(index, rules.clone());
            }
            let author = request.map(|(access, _)| access.user).or(is_rule.then_some(ADMIN_USER));
            let Some(author) = author.filter(|_| is_new) else { continue };
            self.count("attributed changes");
            if principal.strip_prefix("User:") != Some(author) {
                violations.push(format!("metadata index {index} attributes a change by {author} to {principal:?}"));
            }
        }
        violations
    }

    /// Checks all responses against the rules, and returns the violations. Call this at the end of the run, when the
    /// model has seen the whole log.
    pub fn check(&mut self, history: &History) -> Vec<String> {
        self.rules.entry(MetadataIndex::default()).or_default();
        let mut violations = Vec::new();
        for Observation { sent, log_end, claim, is_true } in std::mem::take(&mut self.observations) {
            let (first, _) = self.rules.range(..=sent.applied).next_back().expect("the first index has rules");
            let possible: Vec<_> = self.rules.range(*first..=log_end).map(|(_, rules)| rules).collect();
            if !possible.iter().any(|rules| rules.confirms(&claim) == is_true) {
                let (host, micros, applied) = (NAMES[sent.host], sent.time.as_micros(), sent.applied);
                violations.push(format!(
                    "{host} acted at {micros} as if {claim:?} were {is_true}, but it was not at any metadata index \
                     from {applied} to {log_end}"
                ));
            }
            if let (Claim::IsAllowed(access), false) = (&claim, is_true) {
                let has_allow = possible.iter().all(|rules| rules.has_match(access, Effect::Allow));
                let was_allowed = self.rules.range(..*first).any(|(_, rules)| rules.allows(access));
                self.count(match (has_allow, was_allowed) {
                    (true, _) => "denials by a DENY",
                    (false, true) => "denials after a revocation",
                    (false, false) => "denials without a grant",
                });
            }
        }
        let stored = self.forbidden_records.iter().filter(|id| history.contains(**id));
        violations.extend(stored.map(|id| format!("record {id} was stored although its producer had no access")));
        violations
    }
}

/// Passes the committed entries of one controller to the model, until the controller stops. All controllers are
/// followed, because any one of them may be down or may have replaced its entries with a snapshot.
pub async fn follow_log(cluster: &Cluster, controller: &SetOnce<Controller>) {
    let mut frames = pin!(loop {
        match controller.get() {
            Ok(controller) => break controller.feed(MetadataIndex(1)),
            Err(_) => sleep(POLL_INTERVAL).await, // a wiped node has no controller at first
        }
    });
    let (mut rules, mut snapshot) = (Rules::default(), Rules::default());
    while let Some(Ok(frame)) = frames.next().await {
        match frame.frame {
            Some(Frame::Batches(batches)) => {
                for entry in batches.entries {
                    let index = MetadataIndex(entry.index);
                    let batch = codec::decode(index, entry.batch).expect("failed to decode a metadata batch");
                    let violations = cluster.security.model().on_batch(index, &batch, &mut rules);
                    violations.into_iter().for_each(|message| cluster.report_violation(message));
                }
            }
            Some(Frame::Snapshot(part)) => {
                let index = MetadataIndex(part.index);
                for record in codec::decode_chunk(index, part.chunk).expect("failed to decode a snapshot") {
                    snapshot.apply(&record);
                }
                if part.is_last {
                    rules = std::mem::take(&mut snapshot);
                    cluster.security.model().rules.entry(index).or_insert_with(|| rules.clone());
                }
            }
            Some(Frame::Progress(_)) | None => {}
        }
    }
}
