//! Builds the configuration of a development node from its flags.
//!
//! Environment variables are not read. A developer's shell or a CI job often has `KAFKA_` and `DOHLE_` variables that
//! are meant for another cluster, and they could make the node join that cluster or use its directories.
//! `KAFKA_CREATE_TOPICS` is the exception, because it can do neither.

use std::path::Path;

use crate::cli_core::error::CliError;
use crate::config::{Level, NodeConfig, Origin, Problem, RawSetting, startup_topics, table};
use crate::host;

/// The settings in which a development node differs from `dohle server`. `--set` overrides them.
const DEVELOPMENT_DEFAULTS: [(&str, &str); 5] = [
    ("group.initial.rebalance.delay.ms", "0"),
    // All nodes stop together, so none could take over the partitions of another.
    ("controlled.shutdown.enable", "false"),
    // Fewer partitions are created sooner. Three still give each node of the usual cluster something to coordinate.
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
];

/// The keys that `--set` rejects. They decide which cluster a node belongs to, where its data is, and how the printed
/// addresses are reached.
const MANAGED_KEYS: [&str; 19] = [
    "advertised.listeners",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "dohle.admin.listen",
    "dohle.audit.dir",
    "dohle.data.dir",
    "dohle.peer.advertised",
    "dohle.peer.listen",
    "dohle.schema.registry.listen",
    "dohle.secret.file",
    "dohle.secure",
    "dohle.seeds",
    "listener.security.protocol.map",
    "listeners",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
];

/// Returns the settings that all nodes share, given the values of `--set`.
pub(super) fn shared_settings(assignments: &[String]) -> Result<Vec<RawSetting>, CliError> {
    let mut settings = Vec::new();
    for assignment in assignments {
        let setting = RawSetting::from_set_arg(assignment).map_err(|problem| CliError::usage(problem.to_string()))?;
        if table::server_key(&setting.key).is_some_and(|key| MANAGED_KEYS.contains(&key.name)) {
            let error = CliError::usage(format!("--set cannot change {}, because `dohle dev` chooses it", setting.key));
            return Err(error.with_hint("use --port, --host, --advertise, --nodes or --data-dir, or `dohle server`"));
        }
        settings.push(setting);
    }
    for (key, value) in DEVELOPMENT_DEFAULTS {
        add_default(&mut settings, key, value);
    }
    Ok(settings)
}

/// Adds the settings that make `dir` the nodes' object store, unless `--set` has chosen others.
pub(super) fn add_store(settings: &mut Vec<RawSetting>, dir: &Path) {
    add_default(settings, "dohle.remote.url", &format!("file://{}", dir.display()));
    // Local retention waits for these checks, and a test should not wait for minutes.
    add_default(settings, "dohle.remote.check.interval.ms", "2000");
}

fn add_default(settings: &mut Vec<RawSetting>, key: &str, value: &str) {
    if !settings.iter().any(|setting| setting.key == key) {
        let origin = Origin::Flag("dohle dev".to_owned());
        settings.push(RawSetting { key: key.to_owned(), value: value.to_owned(), origin });
    }
}

/// Returns the setting for `KAFKA_CREATE_TOPICS`, with replicas lowered to `nodes` so that no topic waits for a broker.
pub(super) fn read_listed_topics(
    mut environment: impl Iterator<Item = (String, String)>,
    nodes: usize,
) -> Option<RawSetting> {
    let (name, mut value) = environment.find(|(name, _)| name == "KAFKA_CREATE_TOPICS")?;

    // A malformed list stays as it is, for `load` to report.
    if let Some(topics) = startup_topics::parse(&value) {
        let mut entries = Vec::new();
        for topic in topics {
            let replicas = usize::from(topic.replicas.unsigned_abs()).min(nodes);
            let policy = topic.cleanup_policy.unwrap_or_default();
            entries.push(format!("{}:{}:{replicas}:{policy}", topic.name, topic.partitions));
        }
        value = entries.join(",");
    }
    Some(RawSetting { key: "dohle.create.topics".to_owned(), value, origin: Origin::Variable(name) })
}

/// Validates the settings of one node. Also returns the warnings about `--set`. The user could not act on the others.
pub(super) fn load(settings: &[RawSetting]) -> Result<(NodeConfig, Vec<Problem>), CliError> {
    let (mut config, mut problems) = NodeConfig::load(None, [], settings);
    let errors = problems.iter().filter(|problem| problem.level == Level::Error);
    let errors: Vec<String> = errors.map(ToString::to_string).collect();
    if !errors.is_empty() {
        return Err(CliError::usage(errors.join("\n")));
    }
    config.hostname = host::hostname();
    problems.retain(|problem| problem.level == Level::Warning && problem.origin.to_string().starts_with("--set"));
    Ok((config, problems))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::key;

    #[test]
    fn set_overrides_a_development_default_without_a_warning() {
        let settings = shared_settings(&["offsets.topic.num.partitions=7".to_owned()]).unwrap();
        let (config, warnings) = load(&settings).unwrap();
        assert_eq!(config.settings.number(key!("offsets.topic.num.partitions")), 7);
        assert_eq!(config.settings.number(key!("group.initial.rebalance.delay.ms")), 0);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn the_own_store_is_used_unless_set_names_another() {
        let url_with = |assignments: &[String]| {
            let mut settings = shared_settings(assignments).unwrap();
            add_store(&mut settings, Path::new("/data/dev-remote"));
            let (config, warnings) = load(&settings).unwrap();
            assert!(warnings.is_empty(), "{warnings:?}");
            config.remote_url().unwrap().to_owned()
        };
        assert_eq!(url_with(&[]), "file:///data/dev-remote");
        assert_eq!(url_with(&["dohle.remote.url=s3://logs".to_owned()]), "s3://logs");
    }

    #[test]
    fn set_rejects_the_managed_keys_and_their_aliases() {
        for key in MANAGED_KEYS.into_iter().chain(["broker.id", "log.dir"]) {
            assert!(shared_settings(&[format!("{key}=1")]).is_err(), "{key}");
        }
    }
}
