//! Generates the pages in docs/reference from the code, and checks that they are current and that all links resolve.
//!
//! To rewrite the generated pages, run `UPDATE=1 cargo test --test it docs::`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dohle::config::report::{self, Format};
use dohle::config::{load, table};
use regex::{Captures, Regex};
use serde_json::Value;

use crate::process::DOHLE;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const UPDATE_COMMAND: &str = "UPDATE=1 cargo test --test it docs::";

/// A pattern that matches a Rust string literal and captures the text between its quotes.
const STRING_LITERAL: &str = r#""((?:[^"\\]|\\(?s:.))*)""#;

const CONFIGURATION_INTRO: &str = "\
Set a server key in the configuration file, as an environment variable, or with `dohle server --set KEY=VALUE`. Run
`dohle config explain KEY` to see the valid values of a key and its environment variables. A dash means that the
default is empty.
";

/// The sections of the configuration reference page. Each has the scope of its keys (such as `per-broker`), a heading
/// and an introduction.
const SCOPES: [(&str, &str, &str); 5] = [
    ("read-only", "Read-only server keys", "A node reads these keys once, at startup."),
    ("per-broker", "Per-broker server keys", "These keys are dynamic, and are set for one broker."),
    ("cluster-wide", "Cluster-wide server keys", "These keys are dynamic, and are set for one broker or all brokers."),
    ("topic", "Topic keys", "These keys are set for one topic."),
    ("group", "Group keys", "These keys are set for one consumer group."),
];

const COMMANDS_INTRO: &str = "\
This page shows the `--help` output of every command, without the options that many commands have in common.

## Common options

A command takes those of these options that are listed below its help. If an option has a different meaning or default
for a command, the command's help describes it instead.
";

/// An option is common if at least this many commands describe it in the same words. Rarer options belong to one family
/// of commands, and are easier to read in place.
const MIN_COMMANDS_PER_COMMON_OPTION: usize = 10;

const METRICS_INTRO: &str = "\
Each node serves its metrics in the Prometheus text format at `GET /metrics` on the admin port. A node reports only the
metrics that apply to its roles. Metrics that both Kafka and kafka_exporter lack start with `dohle_`.
";

const EVENTS_INTRO: &str = "\
A log line identifies its event in the `event` field. Match on this id in alerts, because the message may change. An id
has several rows if it is logged with different levels, messages or fields. A name in braces stands for variable text.
";

#[test]
fn the_configuration_reference_is_current() {
    let keys: Vec<Value> = serde_json::from_str(&run_dohle(&["config", "list", "-o", "json"])).unwrap();
    let mut page = CONFIGURATION_INTRO.to_owned();
    let mut documented = 0;
    for (scope, heading, intro) in SCOPES {
        page += &format!("\n## {heading}\n\n{intro}\n\n");
        page += &table_header(&["Key", "Type", "Default", "Description"]);
        for key in keys.iter().filter(|key| key["scope"] == scope) {
            let [name, kind, default, doc] = ["name", "type", "default", "doc"].map(|it| key[it].as_str().unwrap());
            let note = no_effect_reason(name, scope).map(|reason| format!(" Note: {reason}.")).unwrap_or_default();
            page += &table_row(&[&code(name), kind, &code(default), &format!("{doc}{note}")]);
            documented += 1;
        }
    }
    assert_eq!(documented, keys.len(), "SCOPES should have a section for every scope");
    page += &ignored_keys_section(&keys);
    check_page("configuration.md", "Configuration reference", &page);
}

#[test]
fn the_command_reference_is_current() {
    let mut commands = Vec::new();
    collect_help(&[], &mut commands);
    let common = find_common_options(&commands);
    let mut page = format!("{COMMANDS_INTRO}\n{}", table_header(&["Option", "Description"]));
    for option in &common {
        page += &table_row(&[&code(&option.syntax), &option.description]);
    }
    for command in &commands {
        page += &command_section(command, &common);
    }
    check_page("commands.md", "Command reference", &page);
}

#[test]
fn the_metrics_reference_is_current() {
    let mut metrics: Vec<Metric> = read_sources("src").iter().flat_map(|it| scan_metrics(it)).collect();
    assert!(!metrics.is_empty(), "no metrics were found; has the form of their declarations changed?");
    metrics.sort_by(|a, b| a.name.cmp(&b.name));
    let mut page = format!("{METRICS_INTRO}\n{}", table_header(&["Metric", "Type", "Labels", "Description"]));
    for Metric { name, help, labels } in &metrics {
        let kind = if name.ends_with("_total") {
            "counter"
        } else if name.ends_with("_duration_seconds") {
            "histogram"
        } else {
            "gauge"
        };
        page += &table_row(&[&code(name), kind, &code_list(labels), help]);
    }
    check_page("metrics.md", "Metrics reference", &page);
}

#[test]
fn the_event_reference_is_current() {
    let sources = read_sources("src");
    let events: BTreeSet<Event> = sources.iter().flat_map(|source| scan_events(source, &sources)).collect();
    let mut page = format!("{EVENTS_INTRO}\n{}", table_header(&["Event", "Level", "Message", "Fields"]));
    for Event { id, level, message, fields } in &events {
        page += &table_row(&[&code(id), level, message, &code_list(fields)]);
    }
    check_page("events.md", "Log event reference", &page);
}

#[test]
fn relative_links_and_anchors_resolve() {
    let root = Path::new(ROOT);
    let inline_code = Regex::new("`[^`]*`").unwrap();
    let link = Regex::new(r#"(?m)(?:\]\(|(?:src|href)="|^\[[^\]^]+\]: +)([^)" \n]+)"#).unwrap();
    let mut broken = Vec::new();
    for page in find_files(&root.join("docs"), "md").into_iter().chain([root.join("README.md")]) {
        let prose = prose_lines(&page).join("\n");
        for found in link.captures_iter(&inline_code.replace_all(&prose, "")) {
            let target = &found[1];
            if !target.contains("://") && !target.starts_with("mailto:") && !resolves(&page, target) {
                broken.push(format!("{}: {target}", page.strip_prefix(root).unwrap().display()));
            }
        }
    }
    assert!(broken.is_empty(), "these links are broken:\n{}", broken.join("\n"));
}

/// Compares a generated page with the committed file, or rewrites the file if `UPDATE` is 1.
fn check_page(name: &str, title: &str, body: &str) {
    let path = Path::new(ROOT).join("docs/reference").join(name);
    let expected = format!("# {title}\n\n<!-- Generated from the code. To update, run: {UPDATE_COMMAND} -->\n\n{body}");
    if std::env::var("UPDATE").is_ok_and(|value| value == "1") {
        fs::write(&path, &expected).unwrap();
    }
    let actual = fs::read_to_string(&path).unwrap_or_default();
    let matching = actual.lines().zip(expected.lines()).take_while(|(old, new)| old == new).count();
    assert!(
        actual == expected,
        "docs/reference/{name} is out of date at line {}\n     file: {}\ngenerated: {}\nhint: run `{UPDATE_COMMAND}`",
        matching + 1,
        actual.lines().nth(matching).unwrap_or_default(),
        expected.lines().nth(matching).unwrap_or_default(),
    );
}

/// Runs `dohle` and returns its stdout. Clears the environment, because `--help` would print variable values.
fn run_dohle(arguments: &[&str]) -> String {
    let output = Command::new(DOHLE).env_clear().args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the reason that `dohle config explain` gives for an ignored or unsupported key.
fn no_effect_reason(name: &str, scope: &str) -> Option<String> {
    let (settings, _) = load(None, std::iter::empty(), &[]);
    let keys: Vec<Value> = serde_json::from_str(&report::explain(name, &settings, Format::Json).output).unwrap();
    let key = keys.iter().find(|key| key["scope"] == scope)?;
    key["ignored"].as_str().or(key["not_served"].as_str()).map(str::to_owned)
}

/// Returns the docs section on config keys that have no effect, grouped by the reason why they are ignored.
fn ignored_keys_section(listed: &[Value]) -> String {
    let mut by_reason: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for key in table::all() {
        let scope = key.scope.to_string();
        if !listed.iter().any(|it| it["name"] == key.name && it["scope"] == scope) {
            let reason = no_effect_reason(key.name, &scope).unwrap_or_else(|| "the key has no effect".to_owned());
            by_reason.entry(reason).or_default().insert(key.name.to_owned());
        }
    }
    let mut section = "\n## Ignored keys\n\nDohle accepts these Kafka keys, but they have no effect.\n\n".to_owned();
    section += &table_header(&["Keys", "Reason"]);
    for (reason, names) in &by_reason {
        section += &table_row(&[&code_list(names), reason]);
    }
    section
}

/// The `--help` output of one command.
struct CommandHelp {
    /// The words after `dohle`.
    path: Vec<String>,
    before_options: String,
    options: Vec<OptionHelp>,
    after_options: String,
}

/// One entry in the `Options:` section of a command's help.
struct OptionHelp {
    /// The names and the value, such as `-o, --output <OUTPUT>`.
    syntax: String,
    /// The description on one line. Unlike `text`, it does not depend on how the command's help is laid out.
    description: String,
    /// The lines as `--help` prints them.
    text: String,
}

impl OptionHelp {
    fn parse(text: &str) -> Self {
        // The description follows a gap of at least two spaces, on the same line or the next.
        let entry = text.trim();
        let (syntax, description) = entry.split_once("  ").unwrap_or((entry, ""));
        let words: Vec<&str> = description.split_whitespace().collect();
        Self { syntax: syntax.trim_end().to_owned(), description: words.join(" "), text: text.to_owned() }
    }

    fn long_name(&self) -> &str {
        self.syntax.split(' ').find(|word| word.starts_with("--")).unwrap_or(&self.syntax)
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.syntax == other.syntax && self.description == other.description
    }
}

/// Collects the help of a command and, recursively, of its subcommands.
fn collect_help(path: &[&str], commands: &mut Vec<CommandHelp>) {
    let help = run_dohle(&[path, &["--help"][..]].concat());
    commands.push(parse_help(path, &help));
    let subcommands = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    for name in subcommands.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help") {
        collect_help(&[path, &[name][..]].concat(), commands);
    }
}

fn parse_help(path: &[&str], help: &str) -> CommandHelp {
    let help: String = help.lines().map(|line| format!("{}\n", line.trim_end())).collect();
    let (before_options, rest) = help.split_once("\nOptions:\n").expect("every command should have options");

    // An option starts in the third column, or in the seventh if it has no short name. Descriptions are indented
    // further, and the text after the options is not indented.
    let mut entries: Vec<String> = Vec::new();
    for line in rest.split_inclusive('\n').take_while(|line| line.starts_with([' ', '\n'])) {
        if line.starts_with("  -") || line.starts_with("      --") {
            entries.push(String::new());
        }
        entries.last_mut().expect("the section should start with an option").push_str(line);
    }
    let options_length: usize = entries.iter().map(String::len).sum();

    CommandHelp {
        path: path.iter().map(|word| (*word).to_owned()).collect(),
        before_options: before_options.to_owned(),
        options: entries.iter().map(|entry| OptionHelp::parse(entry)).collect(),
        after_options: rest[options_length..].to_owned(),
    }
}

/// Returns the options that many commands share, sorted by name.
fn find_common_options(commands: &[CommandHelp]) -> Vec<&OptionHelp> {
    let all_options = || commands.iter().flat_map(|command| &command.options);
    let count_uses = |option: &OptionHelp| all_options().filter(|other| other.is_same_as(option)).count();

    // A command refers to a common option by its name alone, so only the most frequent wording of a name can be common.
    let mut frequent: Vec<_> =
        all_options().filter(|option| count_uses(option) >= MIN_COMMANDS_PER_COMMON_OPTION).collect();
    frequent.sort_by_cached_key(|option| (option.long_name().to_owned(), Reverse(count_uses(option))));
    frequent.dedup_by(|later, first| later.long_name() == first.long_name());
    frequent
}

/// Returns a command's section of the reference: its help without the common options, and then their names.
fn command_section(command: &CommandHelp, common: &[&OptionHelp]) -> String {
    let is_common = |option: &OptionHelp| common.iter().any(|other| other.is_same_as(option));
    let own_options = command.options.iter().filter(|option| !is_common(option));
    let own_text: String = own_options.map(|option| option.text.as_str()).collect();
    let options = if own_text.is_empty() { String::new() } else { format!("Options:\n{own_text}") };

    let parts = [&command.before_options, &options, &command.after_options].map(|part| part.trim_end());
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let marker = if command.path.len() > 1 { "###" } else { "##" };
    let heading = format!("{marker} dohle {}", command.path.join(" "));
    let mut section = format!("\n{}\n\n```text\n{}\n```\n", heading.trim_end(), parts.join("\n\n"));

    let taken = common.iter().filter(|option| command.options.iter().any(|own| own.is_same_as(option)));
    let names: Vec<String> = taken.map(|option| option.long_name().to_owned()).collect();
    if !names.is_empty() {
        section += &format!("\n[Common options](#common-options): {}\n", code_list(&names));
    }
    section
}

struct Metric {
    name: String,
    help: String,
    labels: Vec<String>,
}

/// Finds the metrics in a source file. Unlike a scrape, this also finds the metrics that have no samples yet.
///
/// A metric is declared by its name followed by its help text. The labels of a `sample` call apply to the preceding
/// metric in the same function or, if there is none, to all metrics of the next function that declares metrics.
fn scan_metrics(source: &str) -> Vec<Metric> {
    let declaration = format!(r#""((?:kafka|dohle|process)_[a-z0-9_]+)",[ \n]*{STRING_LITERAL}"#);
    let token = Regex::new(&format!(r"{declaration}|\.sample\([ \n]*&\[([^\]]*)\]")).unwrap();
    let label = Regex::new(r#"\("([a-z_]+)","#).unwrap();
    let (mut metrics, mut shared_labels) = (Vec::<Metric>::new(), Vec::<String>::new());
    for function in source.split("\n}\n") {
        let first = metrics.len();
        for found in token.captures_iter(function) {
            let Some(sample) = found.get(3) else {
                let (name, help) = (found[1].to_owned(), unescape(&found[2]));
                metrics.push(Metric { name, help, labels: shared_labels.clone() });
                continue;
            };
            let labels = label.captures_iter(sample.as_str()).map(|it| it[1].to_owned()).collect();
            match metrics[first..].last_mut() {
                Some(metric) => metric.labels = labels,
                None => shared_labels = labels,
            }
        }
        if metrics.len() > first {
            shared_labels.clear();
        }
    }

    // A metric whose description is in a variable would otherwise be left out of the reference without notice.
    let written = Regex::new(r#"\.(?:counter|gauge|histogram)\([ \n]*"((?:kafka|dohle|process)_[a-z0-9_]+)""#).unwrap();
    for found in written.captures_iter(source) {
        let name = &found[1];
        assert!(metrics.iter().any(|metric| metric.name == name), "the description of {name} must follow its name");
    }
    metrics
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    id: String,
    level: String,
    message: String,
    fields: Vec<String>,
}

/// Finds the calls of logging macros in a source file. Constants in messages are looked up in `all_sources`.
fn scan_events(source: &str, all_sources: &[String]) -> Vec<Event> {
    let count = source.matches("event = \"").count();
    if count == 0 {
        return Vec::new();
    }
    let call = Regex::new(r#"(error|warn|info|debug|trace)!\([ \n]*event = "([^"]+)","#).unwrap();
    let mut events = Vec::new();
    for found in call.captures_iter(source) {
        let arguments = split_arguments(&source[found.get(0).unwrap().end()..]);
        let position = arguments.iter().position(|it| it.starts_with('"')).expect("every event should have a message");
        let field_name = |it: &&str| it.split('=').next().unwrap().trim_matches([' ', '%', '?']).to_owned();
        let literal = arguments[position];
        events.push(Event {
            id: found[2].to_owned(),
            level: found[1].to_uppercase(),
            message: expand_constants(&unescape(&literal[1..literal.len() - 1]), source, all_sources),
            fields: arguments[..position].iter().map(field_name).collect(),
        });
    }
    assert_eq!(events.len(), count, "`event` should be the first argument of a logging macro in:\n{source}");
    events
}

/// Splits the comma-separated arguments at the start of `text`, up to the parenthesis that closes the call.
fn split_arguments(text: &str) -> Vec<&str> {
    let (mut arguments, mut start, mut depth, mut in_string) = (Vec::new(), 0, 0, false);
    let mut characters = text.char_indices();
    while let Some((index, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '"' => in_string = !in_string,
            _ if in_string => {}
            ',' | ')' if depth == 0 => {
                arguments.push(text[start..index].trim());
                start = index + 1;
                if character == ')' {
                    break;
                }
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    arguments
}

/// Replaces each `{CONSTANT}` in a message with its value. Looks for the constant in `source`, then in `all_sources`.
fn expand_constants(message: &str, source: &str, all_sources: &[String]) -> String {
    let placeholder = Regex::new(r"\{([A-Z_]+)\}").unwrap();
    let expand = |found: &Captures<'_>| {
        let constant = Regex::new(&format!(r"const {}: &str =[ \n]*{STRING_LITERAL}", &found[1])).unwrap();
        let mut sources = std::iter::once(source).chain(all_sources.iter().map(String::as_str));
        sources.find_map(|it| constant.captures(it)).map_or_else(|| found[0].to_owned(), |value| unescape(&value[1]))
    };
    placeholder.replace_all(message, expand).into_owned()
}

/// Resolves the line continuations and escaped quotes in the text of a string literal.
fn unescape(literal: &str) -> String {
    literal.split("\\\n").map(str::trim_start).collect::<String>().replace("\\\"", "\"")
}

/// Reads the Rust files below a directory, without their comment lines and tests.
fn read_sources(directory: &str) -> Vec<String> {
    let directory = Path::new(ROOT).join(directory);
    let mut sources = Vec::new();
    for path in find_files(&directory, "rs") {
        if !path.strip_prefix(&directory).unwrap().to_string_lossy().contains("tests") {
            let text = fs::read_to_string(&path).unwrap();
            let production = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let lines: Vec<&str> = production.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            sources.push(lines.join("\n"));
        }
    }
    sources
}

/// Returns the files with this extension below a directory, in sorted order.
fn find_files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(find_files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Returns the lines of a Markdown page that are outside code blocks.
fn prose_lines(page: &Path) -> Vec<String> {
    let (mut lines, mut in_code) = (Vec::new(), false);
    for line in fs::read_to_string(page).unwrap().lines() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push(line.to_owned());
        }
    }
    lines
}

/// Returns whether a relative link on `page` leads to an existing file and, if it has an anchor, to a heading.
fn resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    let is_page = path.extension().is_some_and(|it| it == "md");
    path.exists() && (anchor.is_empty() || !is_page || anchors(&path).contains(anchor))
}

/// Returns the anchors that GitHub derives from the headings of a page. Repeated headings get a numeric suffix.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose_lines(page).iter().filter(|line| line.starts_with('#')) {
        let mut base = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        base.retain(|it| it.is_alphanumeric() || matches!(it, '-' | '_'));
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
    anchors
}

fn table_header(columns: &[&str]) -> String {
    format!("{}{}|\n", table_row(columns), "|---".repeat(columns.len()))
}

fn table_row(cells: &[&str]) -> String {
    let escape = |cell: &&str| if cell.is_empty() { "-".to_owned() } else { cell.replace('|', "\\|") };
    format!("| {} |\n", cells.iter().map(escape).collect::<Vec<_>>().join(" | "))
}

/// Formats text as inline code. Empty text stays empty.
fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn code_list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(|name| code(name)).collect::<Vec<_>>().join(", ")
}
