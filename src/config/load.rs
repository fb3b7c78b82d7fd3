//! Merges the config file, environment variables and flags, and records where each value came from.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use super::ignore_reasons::IgnoreReason;
use super::key::{Key, Value};
use super::key_name::{KeyName, key};
use super::problem::{Origin, Problem, sort};
use super::unsupported_security::no_effect_reason;
use super::{ignore_reasons, properties, table, toml};

/// A configuration file. It is parsed as TOML if `name` ends in `.toml`, and as Java properties otherwise.
#[derive(Clone, Copy, Debug)]
pub struct ConfigFile<'a> {
    pub name: &'a str,
    pub text: &'a str,
}

/// An unvalidated key-value pair from a file, an environment variable or a flag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawSetting {
    pub key: String,
    pub value: String,
    pub origin: Origin,
}

/// The effective value of a key and its origin.
#[derive(Clone, Debug)]
pub struct Setting {
    pub key: &'static Key,
    pub value: Value,
    pub origin: Origin,
    /// The values from other sources that the effective value overrides, from highest to lowest precedence.
    pub overridden: Vec<(Value, Origin)>,
}

/// The effective value of every server key.
#[derive(Clone, Debug)]
pub struct ResolvedConfig {
    settings: BTreeMap<String, Setting>,
    /// Where `zookeeper.connect` was set, if at all. Used to detect ZooKeeper-based configs that lack `dohle.seeds`.
    pub(super) zookeeper: Option<Origin>,
}

/// The `DOHLE_` environment variables that configure the command-line tool instead of setting a config key.
const RESERVED_VARIABLES: &[&str] = &["DOHLE_ADMIN", "DOHLE_COMMAND_CONFIG", "DOHLE_LOG_LEVEL"];

/// The variables that Kafka's container images use for the id of a new cluster.
const CLUSTER_ID_VARIABLES: &[&str] = &["CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];

/// Merges all sources with the precedence flag > `DOHLE_` variable > `KAFKA_` variable > file > default.
///
/// Invalid values are reported and skipped, so use the result only if none of the problems is an error.
pub fn load(
    file: Option<ConfigFile<'_>>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &[RawSetting],
) -> (ResolvedConfig, Vec<Problem>) {
    let mut loader = Loader { resolved: ResolvedConfig::default(), problems: Vec::new() };
    if let Some(file) = file {
        loader.file(file);
    }
    let mut variables: Vec<(String, String)> = environment.into_iter().collect();
    variables.retain(|(name, value)| !is_kubernetes_variable(name, value));
    variables.sort();
    for (name, value) in variables.iter().filter(|(name, _)| !name.starts_with("DOHLE_")) {
        loader.load_kafka_variable(name, value);
    }
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("DOHLE_")) {
        loader.load_dohle_variable(name, value);
    }
    for raw in flags {
        loader.apply(raw.clone());
    }
    loader.derive_listeners();
    sort(&mut loader.problems);
    (loader.resolved, loader.problems)
}

/// Returns whether the variable looks like one that Kubernetes sets for a service, such as `KAFKA_SERVICE_HOST`.
fn is_kubernetes_variable(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT") && is_docker_link(name, value)
}

/// Returns whether this is a Docker link variable, such as `X_PORT=tcp://10.0.0.1:9092` or `X_PORT_9092_TCP_ADDR`.
fn is_docker_link(name: &str, value: &str) -> bool {
    ["tcp://", "udp://"].iter().any(|scheme| value.starts_with(scheme)) || name.contains("_TCP_")
}

/// Returns the names of the `DOHLE_` and `KAFKA_` environment variables that set a key.
pub(super) fn variable_names(key: &Key) -> [String; 2] {
    let upper = |name: &str| name.replace('.', "_").to_uppercase();
    let short = key.name.strip_prefix("dohle.").unwrap_or(key.name);
    [format!("DOHLE_{}", upper(short)), format!("KAFKA_{}", upper(key.name))]
}

impl RawSetting {
    /// Creates a setting from a `dohle server` flag, such as `--node-id 3`.
    pub fn flag(flag: &str, value: &str) -> Self {
        let key = table::server()
            .find(|key| key.flag == Some(flag))
            .expect("every server flag should map to a declared configuration key");
        Self { key: key.name.to_owned(), value: value.to_owned(), origin: Origin::Flag(flag.to_owned()) }
    }

    /// Parses the argument of `--set key=value`.
    pub fn from_set_arg(argument: &str) -> Result<Self, Problem> {
        let (key, value) = argument
            .split_once('=')
            .ok_or_else(|| Problem::error(Origin::Flag(format!("--set {argument}")), "expected key=value"))?;
        let key = key.trim().to_owned();
        Ok(Self { value: value.to_owned(), origin: Origin::Flag(format!("--set {key}")), key })
    }
}

struct Loader {
    resolved: ResolvedConfig,
    problems: Vec<Problem>,
}

impl Loader {
    fn file(&mut self, file: ConfigFile<'_>) {
        let is_toml = file.name.to_ascii_lowercase().ends_with(".toml");
        let (entries, malformed) = if is_toml { toml::parse(file.text) } else { properties::parse(file.text) };
        let name: Arc<str> = file.name.into();
        let origin_at = |line| Origin::File { name: name.clone(), line };
        self.problems.extend(malformed.into_iter().map(|line| Problem::error(origin_at(line.line), line.reason)));
        let mut entries = entries.into_iter();
        let contains = |entry: &properties::Entry, text: &str| entry.key.contains(text) || entry.value.contains(text);
        while let Some(entry) = entries.next() {
            let origin = origin_at(entry.line);
            if contains(&entry, "-----BEGIN") && !contains(&entry, "-----END") {
                // The following lines may be a private key, so they must not be quoted as unknown keys.
                entries.find(|entry| contains(entry, "-----END"));
                let text = "this PEM text is incomplete; end each of its lines except the last with a backslash";
                self.problems.push(Problem::error(origin, text));
            } else {
                self.apply(RawSetting { key: entry.key, value: entry.value, origin });
            }
        }
    }

    /// Applies a `KAFKA_` variable. As in Kafka's image, `_` in the name means a dot, `__` an underscore and `___` a
    /// dash. An unknown key only causes a warning, because other programs also use the `KAFKA_` prefix.
    fn load_kafka_variable(&mut self, name: &str, value: &str) {
        let origin = Origin::Variable(name.to_owned());
        if let Some(reason) = ignore_reasons::find_for_variable(name) {
            return self.ignore(name, reason, origin);
        }
        if CLUSTER_ID_VARIABLES.contains(&name) {
            return self.load_cluster_id(value, origin);
        }
        let Some(key) = name.strip_prefix("KAFKA_") else { return };
        let key = key.strip_prefix("CFG_").unwrap_or(key).to_ascii_lowercase(); // Bitnami images use `KAFKA_CFG_`
        let key = key.replace("___", "-").replace("__", "\0").replace('_', ".").replace('\0', "_");
        if table::server_key(&key).is_none() && table::server_ignore_reason(&key).is_none() {
            return self.problems.push(Problem::warning(origin, unknown_key_message(&key)));
        }
        self.apply(RawSetting { key, value: value.to_owned(), origin });
    }

    /// Applies an environment variable that sets the cluster id. An invalid id only causes a warning: the variable may
    /// belong to another program, and Kafka's container images accept malformed ids.
    fn load_cluster_id(&mut self, value: &str, origin: Origin) {
        let key = "dohle.cluster.id".to_owned();
        let error = table::server_key(&key).and_then(|key| key.parse(value).err());
        match error {
            None => self.apply(RawSetting { key, value: value.to_owned(), origin }),
            Some(error) => self.problems.push(Problem::warning(origin, format!("this variable is ignored: {error}"))),
        }
    }

    /// If `listeners` is unset, derives it from `KAFKA_ADVERTISED_LISTENERS`, as Kafka's container images do.
    fn derive_listeners(&mut self) {
        const LISTENERS: KeyName<Vec<String>> = key!("listeners");
        const ADVERTISED: KeyName<Vec<String>> = key!("advertised.listeners");
        let origin = self.resolved.origin(ADVERTISED).clone();
        let is_from_env = origin == Origin::Variable("KAFKA_ADVERTISED_LISTENERS".to_owned());
        if !is_from_env || *self.resolved.origin(LISTENERS) != Origin::Default {
            return;
        }
        let to_wildcard = |listener: &String| {
            let (name, address) = listener.split_once("://")?;
            Some(format!("{name}://:{}", address.rsplit_once(':')?.1))
        };
        let listeners: Vec<String> = self.resolved.list(ADVERTISED).iter().filter_map(to_wildcard).collect();
        if !listeners.is_empty() {
            self.apply(RawSetting { key: "listeners".to_owned(), value: listeners.join(","), origin });
        }
    }

    /// Applies a `DOHLE_` variable. `DOHLE_NODE_ID` sets `node.id`, and `DOHLE_SEEDS` sets `dohle.seeds`.
    fn load_dohle_variable(&mut self, name: &str, value: &str) {
        if RESERVED_VARIABLES.contains(&name) {
            return;
        }
        let key = name.strip_prefix("DOHLE_").unwrap_or(name).to_ascii_lowercase().replace('_', ".");
        let prefixed = format!("dohle.{key}");
        let key = if table::server_key(&prefixed).is_some() { prefixed } else { key };
        self.apply(RawSetting { key, value: value.to_owned(), origin: Origin::Variable(name.to_owned()) });
    }

    /// Stores a setting. Reports a problem if the key is ignored or unknown.
    fn apply(&mut self, raw: RawSetting) {
        if raw.key == "zookeeper.connect" {
            self.resolved.zookeeper = Some(raw.origin.clone());
        }
        let ignored = table::server_ignore_reason(&raw.key);
        let key = table::server_key(&raw.key);
        if let Some(reason) = ignored {
            self.ignore(&raw.key, reason, raw.origin.clone());
        } else if let Some(reason) = key.and_then(no_effect_reason) {
            self.ignore(&raw.key, ignore_reasons::note(reason), raw.origin.clone());
        }
        if let Some(key) = key {
            self.set(key, raw); // ignored keys are stored too, so that their values can be shown
        } else if ignored.is_none() {
            self.problems.push(Problem::error(raw.origin, unknown_key_message(&raw.key)));
        }
    }

    fn set(&mut self, key: &'static Key, raw: RawSetting) {
        let parsed = match key.convert_unit(&raw.value) {
            Ok(plain) => key.parse(&plain),
            Err(error) => return self.problems.push(Problem::error(raw.origin, error.message)),
        };
        self.problems.extend(key.check_retention(&raw.value).map(|text| Problem::warning(raw.origin.clone(), text)));
        let value = match parsed {
            Ok(value) => value,
            // In Kafka, -1 requests an automatically assigned id.
            Err(error) if key.name == "node.id" && raw.value.trim() == "-1" => {
                return self
                    .problems
                    .push(Problem::error(raw.origin, format!("{error}; omit node.id to have an id assigned")));
            }
            Err(error) => return self.problems.push(Problem::error(raw.origin, error.to_string())),
        };
        let name = if key.aliases.contains(&raw.key.as_str()) { key.name.to_owned() } else { raw.key };
        let setting = self.resolved.settings.entry(name.clone()).or_insert_with(|| Setting::from_default(key));
        if setting.origin.has_same_precedence(&raw.origin) && setting.origin != Origin::Default {
            let text = format!("{name} overrides the value set at {}", setting.origin);
            self.problems.push(Problem::warning(raw.origin.clone(), text));
        }
        setting.override_with(value, raw.origin);
    }

    fn ignore(&mut self, name: &str, reason: IgnoreReason, origin: Origin) {
        let text = format!("{name} is ignored: {}", reason.text);
        self.problems.push(if reason.warns { Problem::warning(origin, text) } else { Problem::note(origin, text) });
    }
}

/// Builds the error message for an unknown key, with a suggestion if there is one.
pub(super) fn unknown_key_message(name: &str) -> String {
    let server_synonym = table::topic_key(name).and_then(|key| key.synonyms.first());
    match (server_synonym, table::nearest(name, table::server())) {
        (Some(synonym), _) => format!("{name:?} is a topic key: use {} in the server configuration", synonym.name),
        (None, Some(nearest)) => format!("unknown key {name:?}: did you mean {nearest}?"),
        (None, None) => format!("unknown key {name:?}; run `dohle config list` to see all keys"),
    }
}

impl Setting {
    fn from_default(key: &'static Key) -> Self {
        Self { key, value: key.default(), origin: Origin::Default, overridden: Vec::new() }
    }

    fn override_with(&mut self, value: Value, origin: Origin) {
        let previous = (std::mem::replace(&mut self.value, value), std::mem::replace(&mut self.origin, origin));
        if previous.1 != Origin::Default {
            self.overridden.insert(0, previous);
        }
    }
}

/// The type of a key that has a single number or boolean. It lets generic code choose the getter.
pub(crate) trait Scalar: FromStr {
    fn read(config: &ResolvedConfig, name: KeyName<Self>) -> Self;
}

impl Scalar for bool {
    fn read(config: &ResolvedConfig, name: KeyName<Self>) -> Self {
        config.boolean(name)
    }
}

impl Scalar for i64 {
    fn read(config: &ResolvedConfig, name: KeyName<Self>) -> Self {
        config.number(name)
    }
}

impl Scalar for f64 {
    fn read(config: &ResolvedConfig, name: KeyName<Self>) -> Self {
        config.double(name)
    }
}

impl Default for ResolvedConfig {
    /// Creates a configuration in which every key has its default.
    fn default() -> Self {
        let settings = table::server().map(|key| (key.name.to_owned(), Setting::from_default(key))).collect();
        Self { settings, zookeeper: None }
    }
}

impl ResolvedConfig {
    /// Iterates over all settings by name, including per-listener ones (`listener.name.…`).
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.settings.iter().map(|(name, setting)| (name.as_str(), setting))
    }

    /// Returns a setting by its full name, or `None` for an unknown key or an unset per-listener key.
    pub(crate) fn setting(&self, name: &str) -> Option<&Setting> {
        self.settings.get(name)
    }

    /// Returns the setting that applies to a listener: `listener.name.<listener>.<mechanism>.<key>` if it is set, else
    /// `listener.name.<listener>.<key>`, else the key itself.
    pub(crate) fn for_listener<T>(&self, listener: &str, mechanism: Option<&str>, key: KeyName<T>) -> &Setting {
        let own = mechanism.and_then(|mechanism| self.listener_setting(listener, &format!("{mechanism}.{key}")));
        own.or_else(|| self.listener_setting(listener, key.name())).unwrap_or_else(|| self.declared(key.name()))
    }

    /// Returns `listener.name.<listener>.<name>`, if it is set. Ignores case, so that no protection is skipped.
    pub(crate) fn listener_setting(&self, listener: &str, name: &str) -> Option<&Setting> {
        let full_name = format!("listener.name.{listener}.{name}");
        self.iter().find(|(name, _)| name.eq_ignore_ascii_case(&full_name)).map(|(_, setting)| setting)
    }

    pub fn origin<T>(&self, name: KeyName<T>) -> &Origin {
        &self.declared(name.name()).origin
    }

    pub fn boolean(&self, name: KeyName<bool>) -> bool {
        let Value::Boolean(value) = self.declared(name.name()).value else { panic!("key {name} is not a boolean") };
        value
    }

    /// Returns the value of a short, int or long key. Panics if the key has no value.
    pub fn number(&self, name: KeyName<i64>) -> i64 {
        self.optional_number(name).unwrap_or_else(|| panic!("{name} has no default"))
    }

    pub(crate) fn optional_number(&self, name: KeyName<i64>) -> Option<i64> {
        match self.declared(name.name()).value {
            Value::Unset => None,
            Value::Integer(number) => Some(number),
            _ => panic!("configuration key {name} was read as an integer but has another type"),
        }
    }

    pub(crate) fn double(&self, name: KeyName<f64>) -> f64 {
        let Value::Double(number) = self.declared(name.name()).value else { panic!("key {name} is not a double") };
        number
    }

    /// Returns the value of a string key. Panics if the key has no value.
    pub fn text(&self, name: KeyName<String>) -> &str {
        self.optional_text(name).unwrap_or_else(|| panic!("{name} has no default"))
    }

    pub(crate) fn optional_text(&self, name: KeyName<String>) -> Option<&str> {
        match &self.declared(name.name()).value {
            Value::Unset => None,
            Value::Text(text) => Some(text),
            _ => panic!("configuration key {name} was read as a string but has another type"),
        }
    }

    pub fn list(&self, name: KeyName<Vec<String>>) -> &[String] {
        let Value::List(elements) = &self.declared(name.name()).value else { panic!("key {name} is not a list") };
        elements
    }

    /// Returns the value that a topic or group key inherits from the server configuration, and its origin.
    pub(crate) fn inherited(&self, key: &Key) -> (Value, &Origin) {
        let set = key.synonyms.iter().find_map(|synonym| {
            let setting = self.declared(synonym.name);
            let is_set = setting.origin != Origin::Default && setting.value != Value::Unset;
            is_set.then(|| (scale(&setting.value, synonym.factor), &setting.origin))
        });
        set.unwrap_or_else(|| (key.default(), &Origin::Default))
    }

    /// Looks up the server keys that set the minimum and maximum of a per-group `key`. Returns their names and values.
    pub(crate) fn bounds(&self, key: &Key) -> [Option<(&'static str, i64)>; 2] {
        key.bounded_by.map(|name| match self.declared(name?).value {
            Value::Integer(bound) => Some((name?, bound)),
            _ => panic!("the server key that sets a bound for group key {} should hold an integer", key.name),
        })
    }

    fn declared(&self, name: &str) -> &Setting {
        self.settings.get(name).unwrap_or_else(|| panic!("configuration key {name} is not declared"))
    }
}

/// Multiplies a value by `factor` to convert its unit. Negative numbers mean "no limit" and are left unchanged.
fn scale(value: &Value, factor: i64) -> Value {
    match *value {
        Value::Integer(number) if number > 0 => Value::Integer(number.saturating_mul(factor)),
        ref other => other.clone(),
    }
}
