//! The output of `dohle config list`, `explain` and `check`, as text or JSON.

use serde::Serialize;

use super::key::{Key, Scope};
use super::load::{ConfigFile, ResolvedConfig, unknown_key_message, variable_names};
use super::node_config::NodeConfig;
use super::problem::{Level, Origin, Problem, has_errors, sort};
use super::{ignore_reason, table, unsupported_reason};
use crate::base::counts::count_of;
use crate::base::error::HintedError;

/// The output format of a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Text,
    Json,
}

/// The output of a config command, and whether the command should fail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    pub output: String,
    pub has_errors: bool,
}

/// One row in the output of `dohle config list`.
#[derive(Serialize)]
struct KeySummary {
    name: &'static str,
    r#type: String,
    default: String,
    scope: Scope,
    dynamic: bool,
    doc: &'static str,
}

/// The output of `dohle config explain` for one key.
#[derive(Serialize)]
struct KeyDetails {
    #[serde(flatten)]
    key: KeySummary,
    value: String,
    set_by: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<String>,
    overrides: Vec<SourcedValue>,
    /// Whether the value is that of the running `cluster` or only the `local` one.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<&'static str>,
    /// The reason why the running cluster's value is not shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    local_because: Option<String>,
    /// The reason why the key is ignored, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    ignored: Option<&'static str>,
    /// An explanation, if the key belongs to an unsupported security feature.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_served: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_default: Option<&'static str>,
    expected: String,
    aliases: &'static [&'static str],
    flag: Option<&'static str>,
    variables: Vec<String>,
    /// The server keys that this topic or group key inherits from.
    falls_back_to: Vec<&'static str>,
    /// The topic and group keys that inherit from this server key.
    default_of: Vec<&'static str>,
}

/// A value and a description of its source, which is `default` if it is not set.
#[derive(Serialize)]
pub(crate) struct SourcedValue {
    pub value: String,
    pub set_by: String,
    /// When and by whom a dynamic value was set.
    #[serde(skip)]
    pub changed: Option<String>,
}

/// The JSON output of `dohle config check`.
#[derive(Serialize)]
struct CheckResult<'a> {
    file: &'a str,
    errors: usize,
    warnings: usize,
    notes: usize,
    problems: &'a [Problem],
}

/// Lists the keys, optionally of one scope only. Ignored server keys are omitted.
pub fn list(scope: Option<Scope>, format: Format) -> Report {
    let is_listed = |key: &&Key| scope.is_none_or(|scope| key.scope == scope) && key.ignored.is_none();
    let mut keys: Vec<&Key> = table::all().filter(is_listed).collect();
    keys.sort_by_key(|key| (key.name, key.scope));
    let output = match format {
        Format::Json => to_json(&keys.into_iter().map(summarize_key).collect::<Vec<_>>()),
        Format::Text => {
            let header = ["NAME", "TYPE", "SCOPE", "DYNAMIC", "DEFAULT"].map(str::to_owned).to_vec();
            let rows = keys.into_iter().map(|key| {
                let row = summarize_key(key);
                let dynamic = if row.dynamic { "yes" } else { "no" }.to_owned();
                vec![row.name.to_owned(), row.r#type, row.scope.to_string(), dynamic, dash_if_empty(row.default)]
            });
            format_columns(&std::iter::once(header).chain(rows).collect::<Vec<_>>())
        }
    };
    Report { output, has_errors: false }
}

/// Describes a key: its meaning, its effective value and the origin of that value.
pub fn explain(name: &str, settings: &ResolvedConfig, format: Format) -> Report {
    explain_with(name, settings, format, |_, details| Some(details))
}

/// Like [`explain`], but shows the values of a running cluster. For each meaning of the name, `look_up` returns the
/// values, starting with the one in effect, or the reason why they are unknown. A meaning without values is left out.
pub(crate) fn explain_running(
    name: &str,
    settings: &ResolvedConfig,
    format: Format,
    look_up: impl Fn(&'static Key) -> Result<Vec<SourcedValue>, HintedError>,
) -> Report {
    explain_with(name, settings, format, |key, details| match look_up(key) {
        Ok(values) => {
            let mut values = values.into_iter();
            let SourcedValue { value, set_by, changed } = values.next()?;
            let overrides = values.filter(|it| it.set_by != Origin::Default.to_string()).collect();
            Some(KeyDetails { value, set_by, changed, overrides, source: Some("cluster"), ..details })
        }
        Err(error) => Some(KeyDetails { source: Some("local"), local_because: Some(error.message), ..details }),
    })
}

fn explain_with(
    name: &str,
    settings: &ResolvedConfig,
    format: Format,
    amend: impl Fn(&'static Key, KeyDetails) -> Option<KeyDetails>,
) -> Report {
    let server = table::server_key(name);
    let keys = [server, table::topic_key(name), table::group_key(name)].into_iter().flatten();
    let found: Vec<(KeyDetails, &Key)> =
        keys.filter_map(|key| Some((amend(key, describe_key(key, name, settings))?, key))).collect();
    let output = match (found.is_empty(), format) {
        (true, _) => return explain_undeclared(name),
        (false, Format::Json) => to_json(&found.iter().map(|(details, _)| details).collect::<Vec<_>>()),
        (false, Format::Text) => {
            found.iter().map(|(details, key)| format_details(details, key)).collect::<Vec<_>>().join("\n")
        }
    };
    Report { output, has_errors: false }
}

/// Reports the problems that a node would find if it were started with only this file.
pub fn check(file: ConfigFile<'_>, format: Format) -> Report {
    check_with(file, format, |_| None)
}

/// Like [`check`], but also reports the result of `probe`, which can test what the configuration refers to.
pub(crate) fn check_with(
    file: ConfigFile<'_>,
    format: Format,
    probe: impl FnOnce(&NodeConfig) -> Option<Problem>,
) -> Report {
    let (config, mut problems) = NodeConfig::load(Some(file), [], &[]);
    problems.extend(probe(&config));
    sort(&mut problems);
    let count = |level| problems.iter().filter(|problem| problem.level == level).count();
    let errors = count(Level::Error);
    let warnings = count(Level::Warning);
    let notes = count(Level::Note);
    let output = match format {
        Format::Json => to_json(&CheckResult { file: file.name, errors, warnings, notes, problems: &problems }),
        Format::Text => {
            let lines: String = problems.iter().map(|problem| format!("{problem}\n")).collect();
            let verdict = if errors == 0 { "valid" } else { "invalid" };
            let counts = [(errors, "error"), (warnings, "warning"), (notes, "note")];
            let counts = counts.map(|(number, noun)| count_of(number as u64, noun)).join(", ");
            format!("{lines}{}: {verdict} ({counts})\n", file.name)
        }
    };
    Report { output, has_errors: has_errors(&problems) }
}

fn summarize_key(key: &Key) -> KeySummary {
    KeySummary {
        name: key.name,
        r#type: key.kind.to_string(),
        default: key.display_default(),
        scope: key.scope,
        dynamic: key.is_dynamic(),
        doc: key.doc,
    }
}

fn describe_key(key: &'static Key, name: &str, settings: &ResolvedConfig) -> KeyDetails {
    let is_server_key = !matches!(key.scope, Scope::Topic | Scope::Group);
    let setting = settings.setting(name).or_else(|| settings.setting(key.name)).filter(|_| is_server_key);
    let (value, set_by) = match setting {
        Some(setting) => (setting.value.clone(), &setting.origin),
        None => settings.inherited(key),
    };
    let overridden = setting.map_or(&[][..], |setting| &setting.overridden);
    let overrides = overridden.iter().map(|(value, set_by)| SourcedValue {
        value: key.display_value(value),
        set_by: set_by.to_string(),
        changed: None,
    });
    let falls_back = |other: &&Key| is_server_key && other.synonyms.iter().any(|synonym| synonym.name == key.name);
    let has_no_single_value = key.default_rule.is_some() && *set_by == Origin::Default;
    KeyDetails {
        key: summarize_key(key),
        value: if has_no_single_value { key.display_default() } else { key.display_value(&value) },
        set_by: set_by.to_string(),
        overrides: overrides.collect(),
        changed: None,
        source: None,
        local_because: None,
        ignored: ignore_reason(key.name),
        not_served: unsupported_reason(key),
        kafka_default: key.kafka_default,
        expected: key.describe_expected(),
        aliases: key.aliases,
        flag: key.flag,
        variables: if is_server_key { variable_names(key).to_vec() } else { Vec::new() },
        falls_back_to: key.synonyms.iter().map(|synonym| synonym.name).collect(),
        default_of: table::all().filter(falls_back).map(|other| other.name).collect(),
    }
}

fn format_details(details: &KeyDetails, key: &Key) -> String {
    let humanize = |text: &str| {
        let words = key.parse(text).ok().and_then(|value| key.humanize(&value));
        words.map_or_else(|| dash_if_empty(text.to_owned()), |words| format!("{text} ({words})"))
    };
    let set_by = |value: &str, origin: &str| match origin {
        "default" => format!("{}, the default", humanize(value)),
        origin => format!("{}, set by {origin}", humanize(value)),
    };
    let mut fields = vec![("value", set_by(&details.value, &details.set_by))];
    fields.extend(details.changed.clone().map(|change| ("changed", change)));
    fields.extend(details.source.map(|_| match &details.local_because {
        Some(reason) => ("source", format!("the local configuration only: {reason}")),
        None => ("source", "the running cluster".to_owned()),
    }));
    fields.extend(details.ignored.map(|reason| ("ignored", reason.to_owned())));
    fields.extend(details.not_served.map(|reason| ("unsupported", reason.to_owned())));
    fields.extend(details.overrides.iter().map(|old| ("overrides", set_by(&old.value, &old.set_by))));
    fields.push(("default", key.default_rule.map_or_else(|| humanize(&details.key.default), str::to_owned)));
    fields.extend(details.kafka_default.map(|default| ("in Kafka", humanize(default))));
    fields.push(("expected", format!("{} ({})", details.expected, details.key.r#type)));
    fields.extend(key.quantity().map(|quantity| ("units", format!("as in {}", quantity.examples()))));
    let when = if details.key.dynamic { "can be changed at runtime" } else { "read at startup" };
    fields.push(("scope", format!("{}: {when}", details.key.scope)));
    let mut names: Vec<String> = details.flag.map(str::to_owned).into_iter().collect();
    names.extend(details.variables.iter().cloned());
    names.extend(details.aliases.iter().map(|alias| (*alias).to_owned()));
    let related = [
        ("aliases", names.join(", ")),
        ("falls back", details.falls_back_to.join(", ")),
        ("default of", details.default_of.join(", ")),
    ];
    fields.extend(related.into_iter().filter(|(_, names)| !names.is_empty()));
    let rows: Vec<Vec<String>> = fields.into_iter().map(|(label, text)| vec![format!("  {label}"), text]).collect();
    format!("{}\n{}\n{}", details.key.name, wrap(details.key.doc), format_columns(&rows))
}

fn explain_undeclared(name: &str) -> Report {
    match table::server_ignore_reason(name) {
        Some(reason) => Report { output: format!("{name} is ignored: {}\n", reason.text), has_errors: false },
        None => Report { output: format!("{}\n", unknown_key_message(name)), has_errors: true },
    }
}

/// Formats rows as left-aligned columns.
fn format_columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..count).map(|column| width(column).unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Wraps and indents text for a terminal.
fn wrap(text: &str) -> String {
    const WIDTH: usize = 96;
    let mut lines = String::new();
    let mut width = 0;
    for word in text.split(' ') {
        if width + word.len() > WIDTH {
            lines.push('\n');
            width = 0;
        }
        let gap = if width == 0 { "  " } else { " " };
        lines.extend([gap, word]);
        width += gap.len() + word.len();
    }
    lines + "\n"
}

fn dash_if_empty(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

fn to_json<T: Serialize>(value: &T) -> String {
    let text = serde_json::to_string_pretty(value).expect("the report should serialize to JSON");
    format!("{text}\n")
}
