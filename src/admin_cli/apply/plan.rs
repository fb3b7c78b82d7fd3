//! Computes the steps that make a cluster match a file. This is a pure function.
//!
//! A run can fail after any step, so the order keeps every intermediate state safe:
//!
//! 1. Compatibility levels and schemas come first, because a topic may validate its records against them.
//! 2. The settings of each topic change before or after the cluster's, whichever deletes no records in between.
//! 3. Quotas and ACLs precede users, so that a new user is limited from the first login. A DENY precedes an ALLOW.
//! 4. Deletions follow, so that nothing is deleted unless its replacement exists. An ALLOW goes before a DENY.
//! 5. The caller's own password is last, because the connection cannot be used afterwards.
//!
//! `--prune` applies only to the kinds of which the file has at least one entry. The others may be managed elsewhere.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::declaration::{Declaration, DeclaredTopic, Limits, Rule, Settings, is_throttle};
use super::retention::{RETENTION_KEYS, Retention, format_in_unit};
use super::state::{State, Topic};
use super::steps::{Change, Plan, Registration, Step};
use crate::config::CLUSTER_SETTING_KEYS;
use crate::grpc::admin::CreateTopicRequest;
use crate::metadata::acls::{WILDCARD, WILDCARD_PRINCIPAL};
use crate::metadata::configs::{REMOTE_STORAGE_ENABLE, gives_up_remote_records, is_true};
use crate::metadata::quotas::QuotaEntity;
use crate::metadata::security::ADMIN_USER;
use crate::security::Principal;

/// The ACLs that one step creates or deletes. Even with the longest names, they fit in one request.
const ACLS_PER_STEP: usize = 200;

pub(super) fn compute(declaration: &Declaration, state: &State, prune: bool) -> Plan {
    let mut planner = Planner { declaration, state, prune, plan: Plan::default() };
    planner.plan_schemas();
    planner.plan_settings();
    planner.plan_topics();
    planner.plan_quotas();
    planner.plan_acls();
    let own_password = planner.plan_users();
    if prune {
        planner.prune_users();
        planner.prune_topics();
        planner.prune_subjects();
        planner.prune_quotas();
        planner.prune_acls();
    }
    planner.plan.steps.extend(own_password);
    planner.plan
}

struct Planner<'a> {
    declaration: &'a Declaration,
    state: &'a State,
    prune: bool,
    plan: Plan,
}

impl Planner<'_> {
    fn plan_schemas(&mut self) {
        let Self { declaration, state, .. } = *self;
        let new_default = declaration.default_level.as_ref().filter(|level| **level != state.default_level);
        let mut registrations = Vec::new();
        for declared in &declaration.schemas {
            let subject = &declared.schema.subject;
            let current = state.levels.get(subject).unwrap_or(&state.default_level);

            // The admin API does not say whether a subject has a level of its own. One that equals the default may be
            // inherited, and then follows a new default unless it is set.
            let inherited = new_default.filter(|_| *current == state.default_level).unwrap_or(current);
            let level = declared.level.as_ref().unwrap_or(inherited);
            if declared.level.is_some() && (level != current || level != inherited) {
                self.plan.steps.push(set_level(Some(subject), current, level));
            }

            let latest = state.subjects.get(subject).map(|subject| subject.latest_version);
            if let Some(version) = state.registered.get(subject) {
                if Some(*version) != latest {
                    self.plan.notes.push(format!("{subject} has its schema as version {version}, and later versions"));
                }
                continue;
            }
            let (schema, awaits_references) = state.resolve_references(declared, declaration);
            let details = vec![format!("register a new {} schema", schema.schema_type)];
            let registration =
                Registration { schema, level: level.clone(), awaits_level: level != current, awaits_references };
            let action = if latest.is_some() { "change" } else { "create" };
            let step = Step::new(action, "schema", subject, Change::RegisterSchema(registration));
            registrations.push(step.with_details(details));
        }
        self.plan.steps.extend(new_default.map(|level| set_level(None, &state.default_level, level)));
        self.plan.steps.extend(registrations);
    }

    /// Plans the settings of the cluster and of its existing topics, which together decide what each topic retains.
    fn plan_settings(&mut self) {
        let Self { declaration, state, prune, .. } = *self;
        let cluster = SettingsChange::new(&declaration.settings, &state.settings, prune, &CLUSTER_SETTING_KEYS);
        let no_settings = Settings::new();
        let mut cluster_warnings = Vec::new();
        let mut after_cluster = Vec::new();
        for (name, topic) in &state.topics {
            let Some(current) = &topic.settings else { continue };
            let declared = declaration.topics.get(name).filter(|_| topic.mirror.is_none());
            let declared = declared.map_or(&no_settings, |topic| &topic.settings);
            let change = SettingsChange::new(declared, current, prune, &[]);

            let start = Retention::resolve(current, &state.settings, &state.startup);
            let end = Retention::resolve(&change.result, &cluster.result, &state.startup);
            let topic_first = Retention::resolve(&change.result, &state.settings, &state.startup);
            let cluster_first = Retention::resolve(current, &cluster.result, &state.startup);
            let gives_up = |settings: &Settings| gives_up_remote_records(|key| settings.get(key).map(String::as_str));
            let mut losses = start.list_losses(end);
            if is_tiered(current) && !is_tiered(&change.result) {
                losses.push("the records that are only in the remote store will be deleted".to_owned());
            } else if gives_up(&change.result) && !gives_up(current) {
                losses.push("any remote records that a recovery has yet to find will be given up".to_owned());
            }

            let Some(mut step) = change.into_step(Some(name)) else {
                cluster_warnings.extend(losses.iter().map(|loss| format!("in topic {name}, {loss}")));
                continue;
            };
            step.warnings = losses;
            if !topic_first.is_stricter_than_both(start, end) {
                self.plan.steps.push(step);
            } else if !cluster_first.is_stricter_than_both(start, end) {
                after_cluster.push(step);
            } else {
                self.plan.conflicts.push(format!(
                    "topic {name} would lose records between the change of its retention and the change of the \
                     cluster's; first give it its own values for the settings that change"
                ));
            }
        }
        let changes_retention =
            RETENTION_KEYS.iter().any(|(_, key)| cluster.result.get(*key) != state.settings.get(*key));
        if changes_retention && state.may_lack_topics {
            cluster_warnings.push("topics that you may not describe could lose records".to_owned());
        }
        if let Some(mut step) = cluster.into_step(None) {
            step.warnings = cluster_warnings;
            self.plan.steps.push(step);
        }
        self.plan.steps.extend(after_cluster);
    }

    fn plan_topics(&mut self) {
        let Self { declaration, state, .. } = *self;
        for (name, declared) in &declaration.topics {
            match state.topics.get(name) {
                Some(topic) if topic.is_internal => {
                    self.plan.conflicts.push(format!("{name} is an internal topic, which the cluster manages"));
                }
                // One file can then serve both a primary cluster and its standby.
                Some(Topic { mirror: Some(mirror), .. }) => {
                    self.plan.notes.push(format!("topic {name} is left as it is, because mirror {mirror} copies it"));
                }
                Some(topic) => self.compare_topic(name, declared, topic),
                None => self.plan.steps.push(create_topic(name, declared)),
            }
        }
    }

    fn compare_topic(&mut self, name: &str, declared: &DeclaredTopic, topic: &Topic) {
        // A new replication factor copies or deletes whole replicas, which needs a throttle and an operator.
        if let Some(factor) = declared.replication_factor.filter(|factor| *factor != topic.replication_factor) {
            self.plan.conflicts.push(format!(
                "topic {name} has the replication factor {}; run `dohle topic set-replication-factor {name} {factor}`",
                topic.replication_factor
            ));
        }
        let current = topic.partitions;
        let total = declared.partitions.unwrap_or(current);
        if total < current {
            self.plan.conflicts.push(format!("topic {name} has {current} partitions, and cannot shrink to {total}"));
        } else if total > current {
            let step = Step::new("change", "topic", name, Change::AddPartitions { topic: name.to_owned(), total });
            let step = step.with_details(vec![format!("partitions: {current} -> {total}")]);
            self.plan
                .steps
                .push(step.with_warning("new records may go to another partition than their key's old ones"));
        }
    }

    fn plan_quotas(&mut self) {
        let Self { declaration, state, prune, .. } = *self;
        let no_limits = Limits::new();
        for (entity, declared) in &declaration.quotas {
            let current = state.quotas.get(entity).unwrap_or(&no_limits);
            self.plan.steps.extend(alter_quota(entity, declared, current, prune));
        }
    }

    fn plan_acls(&mut self) {
        let Self { declaration, state, .. } = *self;
        let mut missing: Vec<Rule> = declaration.acls.difference(&state.acls).cloned().collect();
        let is_own = |rule: &Rule| state.is_caller_restricted && rule.is_on_cluster() && applies_to_caller(rule, state);
        let is_for = |rule: &Rule, operations: &[&str]| is_own(rule) && operations.contains(&rule.operation.as_str());

        // With `allow.everyone.if.no.acl.found`, the first ACL on the cluster ends the access of all whom it omits.
        let is_first = missing.iter().any(Rule::is_on_cluster) && !state.acls.iter().any(Rule::is_on_cluster);
        let is_granted = missing.iter().any(|rule| !rule.is_deny && is_for(rule, &["all", "alter"]));
        let is_denied = missing.iter().any(|rule| rule.is_deny && is_for(rule, &["all", "alter", "describe"]));
        if is_denied || (state.is_caller_restricted && is_first && !is_granted) {
            let caller = &state.caller;
            self.plan.conflicts.push(format!("the ACLs would lock {caller} out; apply them as a super user"));
        }

        missing.sort_by_key(|rule| (!is_own(rule), !rule.is_deny));
        for rules in missing.chunks(ACLS_PER_STEP) {
            let mut step = Step::new("create", "acls", "", Change::CreateAcls(rules.to_vec()));
            if rules.iter().any(|rule| rule.host != WILDCARD && rule.host.parse::<IpAddr>().is_err()) {
                step = step.with_warning("a host that is not an IP address matches no client");
            }
            self.plan.steps.push(step.with_details(rules.iter().map(Rule::to_string).collect()));
        }
    }

    /// Plans the users, except for a change of the caller's own password, which it returns.
    fn plan_users(&mut self) -> Option<Step> {
        let Self { declaration, state, .. } = *self;
        let mut own_password = None;
        for (name, password) in &declaration.users {
            match (state.users.contains(name), password.is_some()) {
                (false, false) => {
                    let conflict = format!("user {name} does not exist; add a password_file or a password_env");
                    self.plan.conflicts.push(conflict);
                }
                (false, true) => {
                    self.plan.steps.push(Step::new("create", "user", name, Change::CreateUser(name.clone())))
                }
                (true, true) if !state.unchanged_passwords.contains(name) => {
                    let mut step = Step::new("change", "user", name, Change::SetPassword(name.clone()))
                        .with_warning("the old password will stop working, and the user's connections will be closed");
                    if name == ADMIN_USER {
                        step = step.with_warning("put the new password in each node's client.properties file");
                    }
                    if Principal::name_of(&state.caller) == Some(name.as_str()) {
                        own_password = Some(step);
                    } else {
                        self.plan.steps.push(step);
                    }
                }
                (true, _) => {}
            }
        }
        own_password
    }

    fn prune_users(&mut self) {
        let Self { declaration, state, .. } = *self;
        if declaration.users.is_empty() {
            return;
        }
        for name in state.users.iter().filter(|name| *name != ADMIN_USER && !declaration.users.contains_key(*name)) {
            if Principal::name_of(&state.caller) == Some(name.as_str()) {
                self.plan.notes.push(format!("user {name} is kept, because it runs this command"));
            } else {
                self.plan.steps.push(Step::new("delete", "user", name, Change::DeleteUser(name.clone())));
            }
        }
    }

    fn prune_topics(&mut self) {
        let Self { declaration, state, .. } = *self;
        if declaration.topics.is_empty() {
            return;
        }
        for (name, topic) in &state.topics {
            if topic.is_internal || declaration.topics.contains_key(name) {
                continue;
            }
            if let Some(mirror) = &topic.mirror {
                self.plan.notes.push(format!("topic {name} is kept, because mirror {mirror} copies it"));
                continue;
            }
            // Other programs mark their internal topics like this. An external schema registry has `_schemas`.
            if name.starts_with('_') {
                self.plan.notes.push(format!("topic {name} is kept, because its name starts with an underscore"));
                continue;
            }
            let change = Change::DeleteTopic { name: name.clone(), id: topic.id.clone() };
            let step = Step::new("delete", "topic", name, change).with_details(vec![format!("id: {}", topic.id)]);
            self.plan.steps.push(step.with_warning("all of its records will be deleted"));
        }
    }

    /// Deletes subjects in rounds, because the registry keeps a subject for as long as another one refers to it.
    fn prune_subjects(&mut self) {
        let Self { declaration, state, .. } = *self;
        if declaration.schemas.is_empty() {
            return;
        }
        let mut declared: BTreeSet<&String> = BTreeSet::new();
        let mut needed: BTreeSet<&String> = BTreeSet::new();
        for schema in declaration.schemas.iter().map(|declared| &declared.schema) {
            declared.insert(&schema.subject);
            needed.extend(schema.references.iter().map(|reference| &reference.subject));
        }

        let mut remaining: BTreeSet<&String> = state.subjects.keys().collect();
        let mut awaits_referrers = false;
        loop {
            let mut kept: BTreeSet<&String> = declared.union(&needed).copied().collect();
            kept.extend(remaining.iter().flat_map(|name| &state.subjects[*name].references));
            let unused: Vec<&String> = remaining.difference(&kept).copied().collect();
            if unused.is_empty() {
                break;
            }
            for name in unused {
                remaining.remove(name);
                let change = Change::DeleteSubject { name: name.clone(), awaits_referrers };
                self.plan.steps.push(Step::new("delete", "schema", name, change));
            }
            awaits_referrers = true;
        }
        for name in remaining.difference(&declared) {
            self.plan.notes.push(format!("schema {name} is kept, because another schema refers to it"));
        }
    }

    fn prune_quotas(&mut self) {
        let Self { declaration, state, .. } = *self;
        if declaration.quotas.is_empty() {
            return;
        }
        for (entity, current) in &state.quotas {
            if !declaration.quotas.contains_key(entity) {
                self.plan.steps.extend(alter_quota(entity, &Limits::new(), current, true));
            }
        }
    }

    fn prune_acls(&mut self) {
        let Self { declaration, state, .. } = *self;
        if declaration.acls.is_empty() {
            return;
        }
        let mut extra = Vec::new();
        for rule in state.acls.difference(&declaration.acls) {
            let is_own = rule.principal == state.caller || (rule.is_on_cluster() && applies_to_caller(rule, state));
            if state.mirrored_acls.contains(rule) {
                self.plan.notes.push(format!("this ACL is kept, because a mirror has copied it: {rule}"));
            } else if state.is_caller_restricted && is_own && !rule.is_deny {
                self.plan.notes.push(format!("this ACL is kept, because the command may need it: {rule}"));
            } else {
                extra.push(rule.clone());
            }
        }
        extra.sort_by_key(|rule| rule.is_deny);
        for rules in extra.chunks(ACLS_PER_STEP) {
            let mut step = Step::new("delete", "acls", "", Change::DeleteAcls(rules.to_vec()));
            if rules.iter().any(|rule| rule.is_deny) {
                step = step.with_warning("deleting a DENY can give its principal more access");
            }
            self.plan.steps.push(step.with_details(rules.iter().map(Rule::to_string).collect()));
        }
    }
}

/// The difference between the declared and the current settings of a topic or the cluster.
struct SettingsChange {
    set: Settings,
    unset: Vec<String>,
    details: Vec<String>,
    /// All settings after the change.
    result: Settings,
}

impl SettingsChange {
    /// Compares settings. Even with `prune`, the keys in `permanent` are never removed.
    fn new(declared: &Settings, current: &Settings, prune: bool, permanent: &[&str]) -> Self {
        let mut change = Self { set: Settings::new(), unset: Vec::new(), details: Vec::new(), result: current.clone() };
        for (key, value) in declared {
            if current.get(key) != Some(value) {
                let before = current.get(key).map_or_else(|| "inherited".to_owned(), |old| format_setting(key, old));
                change.details.push(format!("{key}: {before} -> {}", format_setting(key, value)));
                change.set.insert(key.clone(), value.clone());
                change.result.insert(key.clone(), value.clone());
            }
        }
        for (key, value) in current {
            let is_kept = declared.contains_key(key) || is_throttle(key) || permanent.contains(&key.as_str());
            if prune && !declared.is_empty() && !is_kept {
                change.details.push(format!("{key}: {} -> inherited", format_setting(key, value)));
                change.unset.push(key.clone());
                change.result.remove(key);
            }
        }
        change
    }

    /// Returns the step for a topic or for the cluster, if anything changes.
    fn into_step(self, topic: Option<&String>) -> Option<Step> {
        let Self { set, unset, details, .. } = self;
        let change = Change::AlterSettings { topic: topic.cloned(), set, unset };
        let step = match topic {
            Some(name) => Step::new("change", "topic", name, change),
            None => Step::new("change", "settings", "", change),
        };
        (!details.is_empty()).then(|| step.with_details(details))
    }
}

fn format_setting(key: &str, value: &str) -> String {
    match format_in_unit(key, value) {
        Some(larger) => format!("{value} ({larger})"),
        None if value.is_empty() => "\"\"".to_owned(),
        None => value.to_owned(),
    }
}

fn set_level(subject: Option<&String>, current: &str, level: &str) -> Step {
    let change = Change::SetLevel { subject: subject.cloned(), level: level.to_owned() };
    let detail = if current == level { format!("keep {level}") } else { format!("{current} -> {level}") };
    Step::new("change", "compatibility", subject.map_or("", String::as_str), change).with_details(vec![detail])
}

fn create_topic(name: &str, declared: &DeclaredTopic) -> Step {
    let mut details = Vec::new();
    details.extend(declared.partitions.map(|count| format!("partitions: {count}")));
    details.extend(declared.replication_factor.map(|factor| format!("replication_factor: {factor}")));
    details.extend(declared.settings.iter().map(|(key, value)| format!("{key}: {}", format_setting(key, value))));
    let request = CreateTopicRequest {
        name: name.to_owned(),
        partitions: declared.partitions,
        replication_factor: declared.replication_factor,
        configs: declared.settings.clone(),
        validate_only: false,
    };
    Step::new("create", "topic", name, Change::CreateTopic(request)).with_details(details)
}

fn alter_quota(entity: &QuotaEntity, declared: &Limits, current: &Limits, prune: bool) -> Option<Step> {
    let mut set = Limits::new();
    let mut unset = Vec::new();
    let mut details = Vec::new();
    for (key, limit) in declared {
        if current.get(key) != Some(limit) {
            let before = current.get(key).map_or_else(|| "none".to_owned(), f64::to_string);
            details.push(format!("{key}: {before} -> {limit}"));
            set.insert(key.clone(), *limit);
        }
    }
    for (key, limit) in current {
        if prune && !declared.contains_key(key) {
            details.push(format!("{key}: {limit} -> none"));
            unset.push(key.clone());
        }
    }
    let action = match (current.is_empty(), declared.is_empty()) {
        (true, _) => "create",
        (_, true) => "delete",
        _ => "change",
    };
    let step =
        Step::new(action, "quota", &entity.to_string(), Change::AlterQuota { entity: entity.clone(), set, unset });
    (!details.is_empty()).then(|| step.with_details(details))
}

fn applies_to_caller(rule: &Rule, state: &State) -> bool {
    rule.principal == state.caller || rule.principal == WILDCARD_PRINCIPAL
}

fn is_tiered(settings: &Settings) -> bool {
    settings.get(REMOTE_STORAGE_ENABLE).is_some_and(|value| is_true(value))
}
