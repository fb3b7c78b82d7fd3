//! Explains a command line that does not parse, and suggests what the user probably meant.
//!
//! Clap's own suggestions for a command are dropped, because they include hidden and unrelated commands.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::base::error::format_hint;
use crate::cli_core::arguments::{format_usage_error, unknown_flag};

/// The words that users of other tools type, each with the equivalent command.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("dohle version", "dohle --version"),
    ("dohle start", "dohle server"),
    ("dohle run", "dohle server"),
    ("dohle broker", "dohle node list"),
    ("dohle brokers", "dohle node list"),
    ("dohle leader", "dohle partition elect"),
    ("dohle log-level", "dohle node set-log-level NODE LEVEL"),
    ("dohle consumer-groups", "dohle group list"),
    ("dohle topic alter --partitions", "dohle topic add-partitions TOPIC --total N"),
    ("dohle topic alter --replication-factor", "dohle topic set-replication-factor TOPIC N"),
];

/// The most commands that a hint offers for a word such as `list`, which many groups have.
const MAX_SUGGESTIONS: usize = 3;

/// Formats the error that `root` returned for `arguments`, which exclude the program name.
pub(super) fn explain(error: clap::Error, root: &Command, arguments: &[String]) -> String {
    let unknown_command = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) if error.kind() == ErrorKind::InvalidSubcommand => Some(word.clone()),
        _ => None,
    };
    let Some(word) = unknown_command.clone().or_else(|| unknown_flag(&error)) else {
        return format_usage_error(error, root);
    };
    let (path, command) = find_command(root, arguments.iter().take_while(|argument| **argument != word));

    let typed = format!("{path} {word}");
    let replacement = REPLACEMENTS.iter().find(|(wrong, _)| *wrong == typed);
    let hint = match replacement {
        Some((_, right)) => format!("did you mean `{right}`?"),
        None if unknown_command.is_some() => suggest_command(&path, command, &word),
        None => return format_usage_error(error, command),
    };
    let problem = error.to_string();
    format!("{}{}", problem.lines().next().unwrap_or_default(), format_hint(&hint))
}

/// Returns the innermost command that `arguments` name, with the words that select it.
fn find_command<'a, 'b>(root: &'a Command, arguments: impl Iterator<Item = &'b String>) -> (String, &'a Command) {
    let mut command = root;
    let mut path = root.get_name().to_owned();
    for argument in arguments {
        let Some(subcommand) = command.find_subcommand(argument) else { continue };
        path = format!("{path} {}", subcommand.get_name());
        command = subcommand;
    }
    (path, command)
}

pub(super) fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help")
}

/// Returns the hint for `word`, which is no subcommand of `command`.
fn suggest_command(path: &str, command: &Command, word: &str) -> String {
    let names: Vec<&str> = visible_subcommands(command).map(Command::get_name).collect();

    // The user may have left out a group, as in `dohle consume`.
    let groups =
        visible_subcommands(command).filter(|group| visible_subcommands(group).any(|it| it.get_name() == word));
    let mut candidates: Vec<String> = groups.map(|group| format!("`{path} {} {word}`", group.get_name())).collect();
    if candidates.is_empty() {
        let max_distance = (word.chars().count() / 4).max(1);
        let is_close = |name: &str| name.starts_with(word) || strsim::osa_distance(word, name) <= max_distance;
        candidates = names.iter().filter(|name| is_close(name)).map(|name| format!("`{path} {name}`")).collect();
    }

    if (1..=MAX_SUGGESTIONS).contains(&candidates.len()) {
        format!("did you mean {}?", candidates.join(" or "))
    } else {
        format!("the commands of `{path}` are {}", names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn fail(root: &mut Command, line: &str) -> String {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let error = root.try_get_matches_from_mut(&arguments).expect_err(line);
        explain(error, root, &arguments[1..])
    }

    #[test]
    fn a_mistake_leads_to_the_command_that_was_meant() {
        let mut root = Cli::command();
        for (line, meant) in [
            ("dohle version", "dohle --version"),
            ("dohle start", "dohle server"),
            ("dohle consume orders", "dohle topic consume"),
            ("dohle broker list", "dohle node list"),
            ("dohle leader elect", "dohle partition elect"),
            ("dohle topics", "dohle topic"),
            ("dohle topic -o json lst", "dohle topic list"),
            ("dohle topic alter orders --partitions=6", "dohle topic add-partitions TOPIC --total N"),
        ] {
            let text = fail(&mut root, line);
            let hints: Vec<&str> = text.lines().skip(1).collect();
            assert_eq!(hints, [format!("hint: did you mean `{meant}`?")], "{line}");
        }
    }

    #[test]
    fn every_replacement_is_a_command_for_words_that_are_none() {
        let mut root = Cli::command();
        for (wrong, right) in REPLACEMENTS {
            assert!(fail(&mut root, wrong).contains(right), "`{wrong}` should lead to `{right}`");
            let words: Vec<String> = right.split(' ').skip(1).map(str::to_owned).collect();
            let names: Vec<&str> = right.split(' ').take_while(|it| it.starts_with(char::is_lowercase)).collect();
            assert_eq!(find_command(&root, words.iter()).0, names.join(" "));
        }
    }

    #[test]
    fn no_error_names_a_hidden_command_or_only_points_to_the_help() {
        let mut root = Cli::command();
        let mut lines = vec!["dohle lab-nod".to_owned(), "dohle bus".to_owned()];
        let definition = Cli::command();
        let mut pending = vec![("dohle".to_owned(), &definition)];
        while let Some((path, command)) = pending.pop() {
            lines.push(format!("{path} --zzzz"));
            lines.extend(command.has_subcommands().then(|| format!("{path} zzzz")));
            pending.extend(visible_subcommands(command).map(|it| (format!("{path} {}", it.get_name()), it)));
        }
        for line in lines {
            let text = fail(&mut root, &line);
            let is_useless = ["--help", "lab-node", "busy", "-- --"].iter().any(|part| text.contains(part));
            assert!(text.starts_with("error: ") && !is_useless, "`{line}` printed:\n{text}");
        }
    }
}
