//! Tests of parsing, planning and exporting, which need no cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::declaration::{Declaration, LATEST, Settings};
use super::export::format_state;
use super::parse::{Sources, parse};
use super::plan::compute;
use super::state::{State, Subject, Topic};
use super::steps::Change;
use crate::cli_core::error::CliError;
use crate::grpc::admin::{RegisteredSchema, SchemaReference, SchemaVersion};

fn try_parse(text: &str) -> Result<Declaration, CliError> {
    let read = |name: &str, _: usize| match name {
        "password.txt" => Ok("first line\r\nsecond line\n".to_owned()),
        "empty.txt" => Ok(String::new()),
        "a.avsc" | "b.avsc" => Ok(name.to_owned()),
        _ => Err(io::Error::other("no such file")),
    };
    let variables = BTreeMap::from([("OLD".to_owned(), "old".to_owned()), ("NEW".to_owned(), "new".to_owned())]);
    parse("f", text, &Sources { read: &read, variables: &variables })
}

fn declare(text: &str) -> Declaration {
    try_parse(text).unwrap_or_else(|error| panic!("{}\n{text}", error.message))
}

/// Returns the state that `file` finds in a cluster to which `current` has been applied. The caller is `me`.
fn to_state(current: &str, file: &Declaration) -> State {
    let Declaration { settings, topics, users, acls, quotas, schemas, .. } = declare(current);
    let caller = "User:me".to_owned();
    let mut state = State { caller, is_caller_restricted: true, settings, acls, quotas, ..State::default() };
    state.topics.insert("__consumer_offsets".to_owned(), Topic { is_internal: true, ..Topic::default() });
    for (name, topic) in topics {
        let topic = Topic {
            id: format!("id-{name}"),
            partitions: topic.partitions.unwrap_or(1),
            replication_factor: topic.replication_factor.unwrap_or(1),
            is_internal: false,
            mirror: name.starts_with("mirrored").then(|| "old".to_owned()),
            settings: Some(topic.settings),
        };
        state.topics.insert(name, topic);
    }
    for (name, password) in users {
        if file.users.get(&name) == Some(&password) {
            state.unchanged_passwords.insert(name.clone());
        }
        state.users.insert(name);
    }
    "BACKWARD".clone_into(&mut state.default_level);
    for declared in schemas {
        let subject = declared.schema.subject.clone();
        if file.schemas.iter().any(|it| it.schema == declared.schema) {
            state.registered.insert(subject.clone(), 1);
        }
        state.levels.extend(declared.level.map(|level| (subject.clone(), level)));
        let references = declared.schema.references.into_iter().map(|reference| reference.subject).collect();
        state.subjects.insert(subject, Subject { latest_version: 1, references });
    }
    state
}

/// Checks the plans for rows of the current state, the file, and the plan's lines with a bar between them.
fn check_plans(prune: bool, rows: &[(&str, &str, &str)]) {
    for (current, file, expected) in rows {
        let declaration = declare(file);
        let plan = compute(&declaration, &to_state(current, &declaration), prune);
        let mut lines: Vec<String> = plan.format().lines().map(|line| line.trim().to_owned()).collect();
        lines.extend(plan.conflicts.iter().map(|conflict| format!("conflict: {conflict}")));
        assert_eq!(lines.join(" | "), *expected, "from {current:?} to {file:?}");
        assert!(prune || !plan.steps.iter().any(|step| step.is_removal()), "{file:?} removes without --prune");
    }
}

const EVERYTHING: &str = r#"
settings.log.retention.ms = "14d"
topics."a.b" = { partitions = 2, config = { cleanup.policy = ["compact", "delete"], min.cleanable.dirty.ratio = 0.1 } }
users."o'dd \"name\"\n" = {}
acls = [
    { user = "*", consumer = true, topics = ["a"], groups = ["g\u007F"], prefix = true },
    { principal = "Group:x", effect = "deny", operations = ["all"], cluster = true, host = "::1" },
]
quotas = [{ default_user = true, client_id = "c", request_percentage = 0.5, producer_byte_rate = 9.1e18 }]
"#;

#[test]
fn an_invalid_file_is_reported_with_the_line_of_each_problem() {
    for (text, expected) in [
        ("\n[topic.a]", "f:2: unknown key topic; did you mean topics?"),
        ("[topics.a]\npartitons = 1", "f:2: unknown key partitons; did you mean partitions?"),
        ("[topics.a.b]", "or quotes around a name with dots"),
        ("[topics.a]\npartitions = 0\n[topics.b]\npartitions = '1'", "at least 1\n  f:4: partitions must be a whole"),
        ("[topics.a]\npartitions = 1\npartitions = 2", "f:3: "),
        ("[topics.'a b']", "f:1: "),
        ("[topics.'a.b']\n[topics.a_b]", "f:2: a_b differs from another topic only in dots and underscores"),
        ("[topics.__consumer_offsets]", "is an internal topic"),
        ("[topics.a.config]\nretension.ms = 1", "f:2: unknown setting retension.ms; did you mean retention.ms?"),
        ("[topics.a.config]\nretention.ms = '6M'", "the unit is ambiguous"),
        ("[topics.a.config]\nretention.ms = '1d'\n'retention.ms' = '2d'", "retention.ms is set twice"),
        ("settings.retention.ms = '1d'", "did you mean log.retention.ms?"),
        ("settings.node.id = 1", "node.id is read at startup"),
        ("settings.ssl.key.password = 'hunter2'", "is a secret"),
        ("[users.a]\npassword = 'hunter2'", "f:2: unknown key password; use password_file or password_env"),
        ("[users.a]\npassword = hunter2", "f:2: "),
        ("[users.a]\npassword_env = 'hunter2'", "f:2: the variable in password_env is not set"),
        ("[users.a]\npassword_file = 'hunter2'", "f:2: cannot read the password_file"),
        ("[users.a]\npassword_file = 'empty.txt'", "the password of user a is empty"),
        ("[[acls]]\nuser = 'a'\ntopics = ['t']\noperations = ['raed']", "f:4: operations must be one of all, read"),
        ("[[acls]]\nuser = 'a'\nproducer = true\ngroups = ['g']", "no operation applies to the group"),
        ("[[acls]]\nuser = 'a'\nproducer = true", "an ACL needs topics"),
        ("[acls]\nuser = 'a'", "f:1: acls must be a list; start each entry with [[acls]]"),
        ("[quotas]\nuser = 'a'", "f:1: quotas must be a list; start each entry with [[quotas]]"),
        ("[topics.a]\nretention.ms = '1d'", "f:2: retention.ms belongs in the config table; write config.retention.ms"),
        ("[topics.a]\n'retention.ms' = '1d'", "f:2: retention.ms belongs in the config table"),
        ("[[quotas]]\nuser = 'a'", "at least one limit"),
        ("quotas = [{ip = '::1', request_percentage = 1}, {ip = '::1', request_percentage = 2}]", "declared twice"),
        ("[schemas.a]\nfile = 'missing.avsc'", "f:2: cannot read missing.avsc"),
        ("[schemas.a]\ntext = 'x'", "the schema needs a type"),
        ("schemas.a = { file = 'a.avsc', references = [{ name = 'A', subject = 'a' }] }", "lead to a cycle"),
    ] {
        let message = try_parse(text).err().unwrap_or_else(|| panic!("{text:?} should be invalid")).message;
        assert!(message.contains(expected) && !message.contains("hunter2"), "{text:?}: {message}");
    }
}

#[test]
fn an_acl_that_is_probably_a_mistake_gets_a_warning_and_survives_an_export() {
    let text = "acls = [{ user = 'a', consumer = true, topics = ['orders*', '*'] }]";
    let file = declare(text);
    let expected = [
        "the consumer User:a gets no group, so it can join one only with another ACL",
        "no topic's name can be `orders*`; to match the start of a name, use prefix = true and no `*`",
    ];
    assert_eq!(file.warnings, expected);
    assert!(declare(&format_state(&to_state(text, &file), &[])).acls == file.acls, "the ACLs differ");

    let intended = declare("acls = [{ user = 'a', consumer = true, topics = ['t'], groups = ['g h'] }]");
    assert_eq!(intended.warnings.len(), 0);
}

#[test]
fn a_password_is_the_first_line_of_a_file_or_a_variable() {
    let users = declare("[users]\na.password_file = 'password.txt'\nb.password_env = 'NEW'\nc = {}").users;
    assert_eq!(Vec::from_iter(users.values().map(Option::as_deref)), [Some("first line"), Some("new"), None]);
}

#[test]
fn a_plan_adds_and_changes_but_removes_nothing() {
    let rows = [
        (EVERYTHING, EVERYTHING, ""),
        (EVERYTHING, "topics.new.partitions = 3", "create topic new | partitions: 3"),
        ("topics.a.config.retention.ms = 86400000", "topics.a.config.retention.ms = '1d'", ""),
        (
            "topics.a = { partitions = 5, config.retention.ms = '1d' }",
            "topics.a.config.segment.ms = 1",
            "change topic a | segment.ms: inherited -> 1",
        ),
        (
            "topics.a.partitions = 2",
            "topics.a.partitions = 3",
            "change topic a | partitions: 2 -> 3 | warning: new records may go to another partition than their key's \
             old ones",
        ),
        (
            "topics.a.partitions = 2",
            "topics.a = { partitions = 1, replication_factor = 3 }",
            "conflict: topic a has the replication factor 1; run `dohle topic set-replication-factor a 3` | conflict: \
             topic a has 2 partitions, and cannot shrink to 1",
        ),
        ("", "users.a = {}", "conflict: user a does not exist; add a password_file or a password_env"),
        ("users.a.password_env = 'OLD'", "users.a.password_env = 'OLD'", ""),
        (
            "users.me.password_env = 'OLD'",
            "users.me.password_env = 'NEW'\nusers.z.password_env = 'NEW'",
            "create user z | change user me | warning: the old password will stop working, and the user's connections \
             will be closed",
        ),
        (
            "quotas = [{ user = 'a', producer_byte_rate = 1, consumer_byte_rate = 1 }]",
            "quotas = [{ user = 'a', producer_byte_rate = '1KiB/s' }]",
            "change quota user=a | producer_byte_rate: 1 -> 1024",
        ),
        (
            "",
            "users.a.password_env = 'NEW'\nacls = [{ user = 'a', operations = ['read'], topics = ['*'] },\n\
             { user = 'a', operations = ['read'], topics = ['pay'], effect = 'deny' }]",
            "create ACLs | deny User:a to read topic pay | allow User:a to read topic * | create user a",
        ),
        (
            "acls = [{ user = 'me', operations = ['all'], cluster = true }]",
            "acls = [{ user = '*', operations = ['alter'], cluster = true, effect = 'deny' }]",
            "create ACLs | deny User:* to alter the cluster | conflict: the ACLs would lock User:me out; apply them as \
             a super user",
        ),
        (
            "",
            "acls = [{ user = 'a', operations = ['alter'], cluster = true }]",
            "create ACLs | allow User:a to alter the cluster | conflict: the ACLs would lock User:me out; apply them \
             as a super user",
        ),
        (
            "schemas.a.file = 'a.avsc'",
            "schemas.a = { file = 'b.avsc', compatibility = 'none' }",
            "change the compatibility of a | BACKWARD -> NONE | change schema a | register a new AVRO schema",
        ),
        (
            "schemas.a.file = 'a.avsc'",
            "registry.compatibility = 'NONE'\nschemas.a = { file = 'a.avsc', compatibility = 'BACKWARD' }",
            "change the compatibility of a | keep BACKWARD | change the default compatibility | BACKWARD -> NONE",
        ),
    ];
    check_plans(false, &rows);
}

#[test]
fn a_plan_warns_about_lost_records_and_loses_none_between_its_steps() {
    let rows = [
        (
            "topics.a.config.remote.storage.enable = true",
            "topics.a.config.remote.storage.enable = false",
            "change topic a | remote.storage.enable: true -> false | warning: the records that are only in the remote \
             store will be deleted",
        ),
        (
            "topics.a = {}",
            "topics.a.config.remote.log.delete.on.disable = true",
            "change topic a | remote.log.delete.on.disable: inherited -> true | warning: any remote records that a \
             recovery has yet to find will be given up",
        ),
        (
            "topics.a = {}",
            "topics.a.config.retention.ms = '1d'",
            "change topic a | retention.ms: inherited -> 86400000 (1 day) | warning: records older than 1 day will be \
             deleted",
        ),
        (
            "topics.a.config = { cleanup.policy = 'compact', retention.ms = '1d' }",
            "topics.a.config.retention.ms = '1h'\ntopics.a.config.cleanup.policy = 'compact'",
            "change topic a | retention.ms: 86400000 (1 day) -> 3600000 (1 hour)",
        ),
        (
            "topics.a = {}",
            "topics.a.config.cleanup.policy = 'compact'",
            "change topic a | cleanup.policy: inherited -> compact | warning: all but the last record of each key will \
             be deleted",
        ),
        (
            "topics.a.config = { retention.ms = -1, retention.bytes = -1 }",
            "topics.a.config.retention.bytes = '1GiB'",
            "change topic a | retention.bytes: -1 -> 1073741824 (1 GiB) | retention.ms: -1 -> inherited | warning: \
             records older than 7 days will be deleted | warning: the oldest records of each partition above 1 GiB \
             will be deleted",
        ),
        (
            "topics.a.config = { cleanup.policy = 'compact', min.compaction.lag.ms = '30d' }",
            "topics.a.config = { cleanup.policy = 'compact', min.compaction.lag.ms = '1d' }",
            "change topic a | min.compaction.lag.ms: 2592000000 (30 days) -> 86400000 (1 day) | warning: all but the \
             last record of each key will be deleted after 1 day",
        ),
        // The topic is protected before the cluster's retention falls.
        (
            "topics.a = {}\ntopics.b = {}",
            "settings.log.retention.ms = '1d'\ntopics.a.config.retention.ms = -1\ntopics.b = {}",
            "change topic a | retention.ms: inherited -> -1 | change the cluster's settings | log.retention.ms: \
             inherited -> 86400000 (1 day) | warning: in topic b, records older than 1 day will be deleted",
        ),
        // The topic inherits the cluster's retention only after that has risen.
        (
            "topics.a.config = { retention.ms = -1, segment.ms = 1 }",
            "settings.log.retention.ms = -1\ntopics.a.config.segment.ms = 1",
            "change the cluster's settings | log.retention.ms: inherited -> -1 | change topic a | retention.ms: -1 -> \
             inherited",
        ),
    ];
    check_plans(true, &rows);

    // A node's startup configuration applies wherever neither the topic nor the cluster has a value.
    let file = declare("topics.a.config.retention.ms = '30d'");
    let mut state = to_state("topics.a = {}", &file);
    assert_eq!(compute(&file, &state, false).steps[0].warnings.len(), 0);
    state.startup = Settings::from([("retention.ms".to_owned(), "-1".to_owned())]);
    assert_eq!(compute(&file, &state, false).steps[0].warnings, ["records older than 30 days will be deleted"]);

    // The cluster's retention also applies to the topics that the caller cannot see.
    let file = declare("settings.log.retention.ms = '1d'");
    let state = State { may_lack_topics: true, ..State::default() };
    assert_eq!(
        compute(&file, &state, false).steps[0].warnings,
        ["topics that you may not describe could lose records"]
    );
}

#[test]
fn pruning_removes_only_the_declared_kinds_and_keeps_the_callers_access() {
    let rows = [
        (EVERYTHING, "", ""),
        (EVERYTHING, "acls = []\n[settings]\n[topics]\n[users]\n[schemas]", ""),
        (EVERYTHING, "[topics.'a.b'.config]", ""),
        (
            "topics = { a = {}, b = {}, _schemas = {} }\nusers.a = {}",
            "topics.a = {}",
            "delete topic b | id: id-b | warning: all of its records will be deleted | note: topic _schemas is kept, \
             because its name starts with an underscore",
        ),
        (
            "[settings]\nmin.insync.replicas = 2\nleader.replication.throttled.rate = 1\nmax.connections = 9",
            "settings.compression.type = 'lz4'",
            "change the cluster's settings | compression.type: inherited -> lz4 | max.connections: 9 -> inherited",
        ),
        (
            "users = { a = {}, admin = {}, b = {}, me = {} }",
            "users.a = {}",
            "delete user b | note: user me is kept, because it runs this command",
        ),
        (
            "acls = [{ user = 'me', operations = ['alter'], cluster = true },\n\
             { user = 'a', operations = ['read', 'write'], topics = ['t'] }]",
            "acls = [{ user = 'a', operations = ['read'], topics = ['t'] }]",
            "delete ACLs | allow User:a to write topic t | note: this ACL is kept, because the command may need it: \
             allow User:me to alter the cluster",
        ),
        (
            "quotas = [{ user = 'a', request_percentage = 1 }, { default_user = true, request_percentage = 2 }]",
            "quotas = [{ user = 'a', request_percentage = 1 }]",
            "delete quota user=<default> | request_percentage: 2 -> none",
        ),
        (
            "[schemas]\na.file = 'a.avsc'\nb = { file = 'b.avsc', references = [{ name = 'A', subject = 'a' }] }\n\
             c.file = 'a.avsc'\nd = { file = 'b.avsc', references = [{ name = 'A', subject = 'c' }] }",
            "schemas.d = { file = 'b.avsc', references = [{ name = 'A', subject = 'c' }] }",
            "delete schema b | delete schema a | note: schema c is kept, because another schema refers to it",
        ),
    ];
    check_plans(true, &rows);
}

#[test]
fn a_reference_without_a_version_means_the_declared_schema() {
    let file = declare(
        "schemas.a = { file = 'a.avsc', references = [{ name = 'B', subject = 'b' }] }\n[schemas.b]\n\
                        file = 'b.avsc'",
    );
    for (current, steps, version) in [("", 2, LATEST), ("schemas.b.file = 'b.avsc'", 1, 1)] {
        let plan = compute(&file, &to_state(current, &file), false);
        let Change::RegisterSchema(last) = &plan.steps[steps - 1].change else { panic!("{}", plan.format()) };
        assert_eq!((last.schema.references[0].version, last.awaits_references), (version, version == LATEST));
    }
}

#[test]
fn an_export_declares_exactly_the_state_that_it_was_made_from() {
    let original = declare(EVERYTHING);
    let mut state = to_state(EVERYTHING, &original);
    state.subjects.insert("b".to_owned(), Subject { latest_version: 2, references: BTreeSet::new() });
    let reference = |version| SchemaReference { name: "B".to_owned(), subject: "b".to_owned(), version };
    let summary = SchemaVersion { subject: "a/1".to_owned(), version: 1, id: 1, schema_type: "JSON".to_owned() };
    let text = "\n'''\"\"\"\\\r\n".to_owned();
    let references = vec![reference(1), reference(2)];
    let schema = RegisteredSchema { summary: Some(summary), text: text.clone(), references, dependencies: Vec::new() };

    let mut exported = declare(&format_state(&state, &[schema]));
    let schema = exported.schemas.remove(0).schema;
    assert_eq!((schema.text, schema.references), (text, vec![reference(1), reference(LATEST)]));
    assert!(exported.acls == original.acls, "the ACLs differ");
    assert_eq!(exported.users, original.users);
    assert_eq!(exported.quotas, original.quotas);
    assert_eq!(exported.settings, original.settings);
    assert_eq!(exported.topics["a.b"].settings, original.topics["a.b"].settings);
    assert_eq!(compute(&exported, &state, true).format(), "");
}

#[test]
fn an_export_that_is_cut_short_grants_no_other_access() {
    let acls = "acls = [{ user = 'a', operations = ['read'], topics = ['t'], prefix = true, host = '::1' }]";
    let original = declare(acls);
    let exported = format_state(&to_state(acls, &original), &[]);
    for end in 0..exported.len() {
        let text = &exported[..end];
        assert!(try_parse(text).ok().is_none_or(|file| file.acls.is_subset(&original.acls)), "{text}");
    }
}

#[test]
fn a_mirrored_topic_is_neither_changed_nor_pruned() {
    let current = "topics.mirrored = { partitions = 1, config = { retention.ms = 5000, segment.ms = 9000 } }";
    for file in ["topics.mirrored = { partitions = 2, config = { retention.ms = 1000 } }", "topics.other = {}"] {
        let declaration = declare(file);
        let plan = compute(&declaration, &to_state(current, &declaration), true);
        assert_eq!(plan.steps.len(), usize::from(file.contains("other")), "{file}");
        assert!(plan.notes.iter().any(|note| note.ends_with("because mirror old copies it")), "{file}");
    }
}

#[test]
fn a_mirrored_acl_is_not_pruned() {
    let current = "acls = [{ user = 'a', operations = ['read'], topics = ['t'], effect = 'deny' }]";
    let declaration = declare("acls = [{ user = 'b', operations = ['read'], topics = ['t'] }]");
    let mut state = to_state(current, &declaration);
    assert_eq!(compute(&declaration, &state, true).steps.len(), 2);
    state.mirrored_acls.clone_from(&state.acls);
    assert_eq!(compute(&declaration, &state, true).steps.len(), 1);
}
