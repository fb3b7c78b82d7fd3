//! `dohle config get|set|unset`, `dohle topic alter`, and the running cluster's values for `dohle config explain`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::{Instant, timeout, timeout_at};

use super::target::{AdminClient, Target, render};
use super::tiering_off::describe_loss;
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::config::report::SourcedValue;
use crate::config::{Key, Scope, ValueType, table};
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::explain_client::ExplainClient;
use crate::grpc::admin::{
    AlterConfigRequest, CappedMinIsr, ConfigEntry, ConfigValue, Configuration, DescribeConfigRequest,
    ExplainSettingRequest,
};
use crate::grpc::limits::EXPLAIN_HISTORY_TIMEOUT;
use crate::host;

/// How long a command waits for settings that it can do without. `dohle config explain` must work without a cluster.
const CONFIG_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const HIDDEN: &str = "[hidden]";

#[derive(Subcommand)]
pub(crate) enum SettingCommand {
    /// Show the settings of the running cluster, or of a node, topic or group
    #[command(after_help = "\
LEVEL shows where a value is set. Each level overrides the ones after it: topic or group, node, cluster, startup
(a node's file, variables and flags) and default. Passwords are never shown.

Examples:
  dohle config get                              # Show the settings that were made for the whole cluster
  dohle config get --node 2 --all               # Show every setting of node 2, including the defaults
  dohle config get --topic orders retention.ms")]
    Get {
        /// Keys to show [default: those that are set at the selected level]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        /// Show all keys, including inherited values and defaults
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        #[command(flatten)]
        owner: Owner,
    },
    /// Change settings of the running cluster, or of a node, topic or group
    #[command(after_help = "Examples:
  dohle config set min.insync.replicas=2                 # Change a setting for the whole cluster
  dohle config set --topic orders retention.ms=1d        # Keep this topic's records for one day
  dohle config set --group billing consumer.session.timeout.ms=50000 --dry-run")]
    Set {
        /// Settings to change
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_key_value)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        owner: Owner,
        /// Validate the change without making it
        #[arg(long)]
        dry_run: bool,
        /// Switch a topic's tiering off without a confirmation prompt; a script must pass this flag
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove settings, so that the values of the next level apply again
    #[command(after_help = "Examples:\n  dohle config unset --topic orders retention.ms")]
    Unset {
        /// Keys to remove
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        owner: Owner,
        /// Validate the change without making it
        #[arg(long)]
        dry_run: bool,
        /// Switch a topic's tiering off without a confirmation prompt; a script must pass this flag
        #[arg(short, long)]
        yes: bool,
    },
}

/// The node, topic or group whose settings a command uses. Without a flag, it uses those of the cluster.
#[derive(Args, Clone, Default, PartialEq, Eq)]
pub(crate) struct Owner {
    /// Select a topic instead of the cluster
    #[arg(long, value_name = "NAME", conflicts_with_all = ["group", "node"])]
    topic: Option<String>,
    /// Select a group instead of the cluster
    #[arg(long, value_name = "ID", conflicts_with = "node")]
    group: Option<String>,
    /// Select a broker instead of the cluster
    #[arg(long, value_name = "ID")]
    node: Option<i32>,
}

impl Owner {
    pub(super) fn topic(name: String) -> Self {
        Self { topic: Some(name), ..Self::default() }
    }

    pub(super) fn group(id: String) -> Self {
        Self { group: Some(id), ..Self::default() }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the level at which the owner's settings are stored, and a phrase that names the owner.
    fn describe(&self) -> (&'static str, String) {
        match (&self.topic, &self.group, self.node) {
            (Some(topic), ..) => ("topic", format!("topic {}", printable(topic))),
            (_, Some(group), _) => ("group", format!("group {}", printable(group))),
            (.., Some(node)) => ("node", format!("node {node}")),
            _ => ("cluster", "the cluster".to_owned()),
        }
    }

    fn find_key(&self, name: &str) -> Option<&'static Key> {
        match (&self.topic, &self.group) {
            (Some(_), _) => table::topic_key(name),
            (_, Some(_)) => table::group_key(name),
            _ => table::server_key(name),
        }
    }

    async fn fetch(&self, keys: Vec<String>, admin: &AdminClient) -> Result<Configuration, CliError> {
        let Self { topic, group, node: node_id } = self.clone();
        let request = DescribeConfigRequest { topic, group, node_id, keys };
        admin.call(ConfigsClient::new(admin.channel()).describe(request)).await
    }
}

/// Collects `KEY=VALUE` arguments. Fails if a key is repeated.
pub(super) fn to_unique_map<T>(pairs: Vec<(String, T)>) -> Result<BTreeMap<String, T>, CliError> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.insert(key.clone(), value).is_some() {
            return Err(CliError::usage(format!("{} is set twice", printable(&key))));
        }
    }
    Ok(map)
}

/// Warns about each retention in `settings` that was probably meant in a larger unit.
pub(super) fn warn_about_retention(owner: &Owner, settings: &BTreeMap<String, String>, console: &mut Console) {
    for warning in settings.iter().filter_map(|(name, value)| owner.find_key(name)?.check_retention(value)) {
        console.eprintln(&format!("warning: {warning}"));
    }
}

/// Warns that topics have fewer replicas than their `min.insync.replicas` suggests.
pub(super) fn warn_about_min_isr(capped: &CappedMinIsr, console: &mut Console) {
    let CappedMinIsr { topics, topic, min_insync_replicas: min_isr, replication_factor } = capped;
    let others =
        if *topics > 1 { format!("; this also applies to {} other topic(s)", topics - 1) } else { String::new() };
    console.eprintln(&format!(
        "warning: min.insync.replicas is {min_isr}, but the replication factor is {replication_factor}, so writes to \
         {topic} are acknowledged with fewer than {min_isr} replicas{others}"
    ));
}

/// The flags with which `dohle config` reaches a cluster.
#[derive(Args)]
pub(crate) struct ClusterAccess {
    #[command(flatten)]
    target: Target,
}

impl ClusterAccess {
    pub(crate) fn output(&self) -> Output {
        self.target.output
    }

    pub(crate) fn run(&self, command: SettingCommand, world: &World, console: &mut Console) -> Result<(), CliError> {
        block_on(async {
            let admin = self.connect(world).await?;
            let output = self.output();
            let text = match command {
                SettingCommand::Get { keys, all, owner } => get(&owner, keys, all, &admin, output).await?,
                SettingCommand::Set { settings, owner, dry_run, yes } => {
                    let change = ConfigChange { settings, unset: Vec::new(), dry_run, yes };
                    alter(&owner, change, &admin, output, console).await?
                }
                SettingCommand::Unset { keys, owner, dry_run, yes } => {
                    let change = ConfigChange { settings: Vec::new(), unset: keys, dry_run, yes };
                    alter(&owner, change, &admin, output, console).await?
                }
            };
            console.print_report(&text);
            admin.warn_if_stale(console);
            Ok(())
        })
    }

    /// Fetches the entries that `dohle config explain` needs for key `name`. Gives up quickly.
    pub(crate) fn look_up(&self, name: &str, owner: Owner, world: &World) -> Result<RunningConfig, CliError> {
        let mut keys = vec![name.to_owned()];
        if owner.topic.is_none() && owner.group.is_none() {
            // Without a topic or group, such a key has the value of the server key that it inherits from.
            keys.retain(|name| table::server_key(name).is_some());
            keys.extend(table::server_key(name).map(|key| key.name.to_owned()));
            let inheriting = [table::topic_key(name), table::group_key(name)].into_iter().flatten();
            keys.extend(inheriting.flat_map(|key| key.synonyms).map(|synonym| synonym.name.to_owned()));
        }
        let fetch = async { owner.fetch(keys, &self.connect(world).await?).await };
        let configuration = block_on(async {
            let message = format!("the cluster did not respond within {} s", CONFIG_LOOKUP_TIMEOUT.as_secs());
            timeout(CONFIG_LOOKUP_TIMEOUT, fetch).await.unwrap_or(Err(CliError::cannot_connect(message)))
        })?;
        let changes = block_on(async {
            // All values share one time limit, because a frozen controller delays each lookup.
            let deadline = Instant::now() + EXPLAIN_HISTORY_TIMEOUT;
            let admin = self.connect(world).await?;
            let mut changes = BTreeMap::new();
            for ConfigEntry { level, key, .. } in &configuration.entries {
                let request = ExplainSettingRequest { key: key.clone(), ..Default::default() };
                let request = match level.as_str() {
                    _ if changes.contains_key(&(level.clone(), key.clone())) => continue,
                    "topic" => ExplainSettingRequest { topic: owner.topic.clone(), ..request },
                    "group" => ExplainSettingRequest { group: owner.group.clone(), ..request },
                    "node" => ExplainSettingRequest { node_id: Some(configuration.responder_id), ..request },
                    "cluster" => request,
                    _ => continue,
                };
                let mut client = ExplainClient::new(admin.channel());
                let change = match timeout_at(deadline, admin.call(client.setting(request))).await {
                    Ok(Ok(reply)) => reply.findings.into_iter().map(|finding| finding.sentence).collect::<String>(),
                    Ok(Err(error)) => {
                        format!("at an unknown time: {}", error.message.lines().next().unwrap_or_default())
                    }
                    Err(_) => "at an unknown time: the metadata history did not arrive in time".to_owned(),
                };
                changes.insert((level.clone(), key.clone()), printable(&change));
            }
            Ok(changes)
        });
        Ok(RunningConfig { owner, configuration, changes: changes.unwrap_or_default() })
    }

    async fn connect(&self, world: &World) -> Result<AdminClient, CliError> {
        AdminClient::connect(self.target.address(host::environment()), world).await
    }
}

fn block_on<T>(task: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let failed = |error| CliError::failed(format!("failed to start the async runtime: {error}"));
    let runtime = host::control_runtime().map_err(failed)?;
    let result = runtime.block_on(task);
    runtime.shutdown_background(); // A slow DNS lookup must not outlast the timeout.
    result
}

/// Some settings of a running cluster.
pub(crate) struct RunningConfig {
    owner: Owner,
    configuration: Configuration,
    /// The author and time of each dynamic value that is in effect, by level and key.
    changes: BTreeMap<(String, String), String>,
}

impl RunningConfig {
    /// Returns the values of `key`, which the user called `name`, starting with the one in effect. Returns none if the
    /// key does not apply to the selected topic or group.
    pub(crate) fn values(&self, name: &str, key: &'static Key) -> Vec<SourcedValue> {
        let values_of = |name: &str| {
            let entry = self.configuration.entries.iter().find(|entry| entry.name == name);
            entry.map_or_else(Vec::new, all_values)
        };
        let mut values = Vec::new();
        if self.owner.find_key(name).is_some_and(|own| own.scope == key.scope) {
            // A broker lists a key with a listener prefix only if it is set.
            values = Some(values_of(name)).filter(|it| !it.is_empty()).unwrap_or_else(|| values_of(key.name));
        } else if self.owner.topic.is_some() || self.owner.group.is_some() {
            return Vec::new();
        } else if matches!(key.scope, Scope::Topic | Scope::Group) {
            for synonym in key.synonyms {
                let scale = |text: String| match text.parse::<i64>() {
                    Ok(number) if number > 0 => number.saturating_mul(synonym.factor).to_string(),
                    _ => text,
                };
                let set = values_of(synonym.name).into_iter().filter(|it| it.level != "default");
                values.extend(set.map(|it| ConfigValue { value: it.value.map(scale), ..it }));
            }
            values.sort_by_key(|it| it.level == "startup");
            let default = Some(key.default().to_string());
            values.push(ConfigValue { value: default, level: "default".to_owned(), key: name.to_owned() });
        }
        values.into_iter().map(|value| self.to_running(name, key, value)).collect()
    }

    fn to_running(&self, name: &str, key: &Key, value: ConfigValue) -> SourcedValue {
        let node = self.configuration.responder_id;
        let mut set_by = match value.level.as_str() {
            "topic" | "group" => self.owner.describe().1,
            "node" => format!("node {node}"),
            "cluster" => "the cluster".to_owned(),
            "startup" => format!("the startup configuration of node {node}"),
            _ => "default".to_owned(),
        };
        let is_default = value.level == "default";
        if value.key != name && !is_default {
            set_by += &format!(" (as {})", value.key);
        }
        let changed = self.changes.get(&(value.level, value.key)).cloned();
        let value = if key.kind == ValueType::Password && !is_default {
            HIDDEN.to_owned()
        } else if is_default && key.default_rule.is_some() && self.owner.topic.is_none() {
            key.display_default()
        } else {
            value.value.unwrap_or_default()
        };
        SourcedValue { value, set_by, changed }
    }
}

/// Returns the value in effect, followed by those that it overrides.
fn all_values(entry: &ConfigEntry) -> Vec<ConfigValue> {
    let ConfigEntry { value, level, key, overridden, .. } = entry.clone();
    std::iter::once(ConfigValue { value, level, key }).chain(overridden).collect()
}

async fn get(
    owner: &Owner,
    keys: Vec<String>,
    all: bool,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let (level, name) = owner.describe();
    let is_filtered = keys.is_empty() && !all;
    let mut entries = owner.fetch(keys, admin).await?.entries;
    entries.retain(|entry| !is_filtered || entry.level == level);
    Ok(render(&entries, output, |entries| {
        if entries.is_empty() && is_filtered {
            return format!("{name} has no settings of its own; add --all to see the inherited values\n");
        }
        let mut table = TextTable::new(["KEY", "VALUE", "LEVEL"]);
        for entry in entries {
            let is_inherited = entry.key != entry.name && entry.level != "default";
            let level = if is_inherited { format!("{} ({})", entry.level, entry.key) } else { entry.level.clone() };
            table.push([printable(&entry.name), format_entry(entry), printable(&level)]);
        }
        table.render()
    }))
}

fn format_entry(entry: &ConfigEntry) -> String {
    match &entry.value {
        None if entry.is_sensitive && entry.level != "default" => HIDDEN.to_owned(),
        value => printable(value.as_deref().unwrap_or_default()),
    }
}

#[derive(Default)]
pub(super) struct ConfigChange {
    pub settings: Vec<(String, String)>,
    pub unset: Vec<String>,
    pub dry_run: bool,
    /// Whether the operator has already confirmed that the change may switch tiering off.
    pub yes: bool,
}

/// Sets and removes keys in one atomic change, and describes the change.
pub(super) async fn alter(
    owner: &Owner,
    change: ConfigChange,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let ConfigChange { settings, unset, dry_run, yes } = change;
    let set = to_unique_map(settings)?;
    let is_secret = |name: &str| owner.find_key(name).is_some_and(|key| key.kind == ValueType::Password);
    if set.keys().any(|key| is_secret(key)) {
        admin.reject_downgrade()?;
    }
    // The old values are only for information. A node that is down cannot report them, but its settings can be changed.
    let before = timeout(CONFIG_LOOKUP_TIMEOUT, owner.fetch(set.keys().chain(&unset).cloned().collect(), admin)).await;
    let before = before.ok().and_then(Result::ok).unwrap_or_default().entries;
    let Owner { topic, group, node: node_id } = owner.clone();
    let request = AlterConfigRequest {
        topic,
        group,
        node_id,
        set: set.clone(),
        validate_only: dry_run,
        unset,
        ..Default::default()
    };
    let mut client = ConfigsClient::new(admin.channel());
    if let Some(topic) = &owner.topic
        && let Some(warning) = Box::pin(describe_loss(admin, topic, &before, &request)).await
    {
        // A change that the cluster refuses gets no prompt.
        Box::pin(admin.call(client.alter(AlterConfigRequest { validate_only: true, ..request.clone() }))).await?;
        if !dry_run && !yes {
            console.confirm_always(&warning, false)?;
        } else if output == Output::Table {
            console.eprintln(&format!("warning: {warning}"));
        }
    }
    let altered = admin.call(client.alter(request)).await?;
    if output == Output::Table {
        warn_about_retention(owner, &set, console);
    }
    if let Some(capped) = altered.capped_min_isr.as_ref().filter(|_| output == Output::Table) {
        warn_about_min_isr(capped, console);
    }
    if let Some(denial) = altered.dead_letter_denial.as_ref().filter(|_| output == Output::Table) {
        console.eprintln(&format!("warning: the group's dead letters will wait, because {}", printable(denial)));
    }
    if let Some(problem) = altered.dead_letter_problem.as_ref().filter(|_| output == Output::Table) {
        console.eprintln(&format!("warning: the group will drop its dead letters, because {problem}"));
    }
    let (level, name) = owner.describe();
    let would = if dry_run { "would " } else { "" };
    let old = |key: &str| before.iter().find(|entry| entry.name == key);
    let was = |entry: &ConfigEntry| match format_entry(entry) {
        value if value.is_empty() => String::new(),
        value => format!(" ({} {value})", if dry_run { "now" } else { "was" }),
    };
    Ok(render(&altered, output, |altered| {
        let mut text = String::new();
        for (key, value) in &set {
            let plain = owner.find_key(key).and_then(|declared| declared.convert_unit(value).ok());
            let value = if is_secret(key) { HIDDEN.to_owned() } else { printable(plain.as_deref().unwrap_or(value)) };
            text += &format!("{would}set {key}={value} for {name}{}\n", old(key).map(was).unwrap_or_default());
        }
        for key in &altered.unset {
            text += &match old(key) {
                Some(entry) if entry.level != level => format!("{key} is not set for {name}\n"),
                entry => format!("{would}unset {key} for {name}{}\n", entry.map(was).unwrap_or_default()),
            };
        }
        text
    }))
}
