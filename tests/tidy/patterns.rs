//! Checks for banned words and patterns in production code, tests and macro calls.

use super::Report;
use super::lexer::Source;
use super::paths::PathRef;
use super::rules::Rules;

pub fn check(source: &Source<'_>, paths: &[PathRef], rules: &Rules, report: &mut Report) {
    check_unfinished(source, report);
    check_bounds(source, paths, rules, report);
    check_tests(source, rules, report);
    check_selects(source, report);
    check_events(source, report);
    check_views(source, report);
    check_joins(source, report);
    check_error_types(source, report);
    check_help_pointers(source, rules, report);
}

/// Reports `FIXME` and `XXX` markers outside of tests.
fn check_unfinished(source: &Source<'_>, report: &mut Report) {
    for (index, text) in source.text.lines().enumerate() {
        let mut words = text.split(|ch: char| !ch.is_alphanumeric() && ch != '_');
        if let Some(marker) = words.find(|word| matches!(*word, "FIXME" | "XXX")).filter(|_| !source.is_test(index + 1))
        {
            report.add(
                source.path,
                index + 1,
                format!("`{marker}` outside of tests"),
                "finish the work, or document the limitation",
            );
        }
    }
}

/// Reports unbounded queues, which can exhaust memory unnoticed.
fn check_bounds(source: &Source<'_>, paths: &[PathRef], rules: &Rules, report: &mut Report) {
    const UNBOUNDED: &[&str] = &["unbounded", "unbounded_channel", "UnboundedSender", "UnboundedReceiver"];
    let words = (0..source.len()).filter(|token| UNBOUNDED.contains(&source.word(*token)));
    let std_channel = ["std", "sync", "mpsc", "channel"];
    let channels = paths.iter().filter(|path_ref| path_ref.path == std_channel).map(|path_ref| path_ref.token);
    for token in words.chain(channels) {
        if !rules.is_exempt(source.path, "unbounded") {
            let fix = "bound it with a constant whose comment gives the reason";
            report.add(source.path, source.line(token), "the queue is unbounded", fix);
        }
    }
}

/// Reports tests that are ignored, that pass on any panic, or that depend on timing.
fn check_tests(source: &Source<'_>, rules: &Rules, report: &mut Report) {
    const BANNED: &[(&str, &str)] = &[
        ("# [ ignore", "enable the test or delete it"),
        ("# [ should_panic", "catch the panic and check its message"),
        ("sleep (", "wait for the actual condition, or advance the paused clock"),
    ];
    for (pattern, fix) in BANNED {
        let word = pattern.replace(' ', "");
        for line in matching_lines(source, pattern) {
            if source.is_test(line) && !rules.is_exempt(source.path, &word) {
                report.add(source.path, line, format!("`{word}` in a test"), *fix);
            }
        }
    }
}

/// Reports any `select!` without `biased`. It polls in random order, which makes simulations unrepeatable.
fn check_selects(source: &Source<'_>, report: &mut Report) {
    for token in source.find("select !") {
        if source.word(token + 3) != "biased" {
            let fix = "start it with `biased;` and order the arms by priority";
            report.add(source.path, source.line(token), "`select!` polls its arms in random order", fix);
        }
    }
}

/// Reports log lines without an event id. Operators search for the id, which stays stable when the wording changes.
fn check_events(source: &Source<'_>, report: &mut Report) {
    for level in ["info", "warn", "error"] {
        for token in source.find(&format!("{level} ! (")) {
            let line = source.line(token);
            let end = source.closing_bracket(token + 2);
            let is_event = |at: &usize| source.word(*at) == "event" && source.word(at + 1) == "=";
            let event = (token..end).find(is_event).and_then(|at| source.string(at + 2));
            if !source.path.starts_with("src/") || source.is_test(line) || event.is_some_and(is_event_id) {
                continue;
            }
            let fix = "add a lower-case `event = \"<noun>.<verb>\"` field";
            report.add(source.path, line, format!("`{level}!` without an event id"), fix);
        }
    }
}

/// Reports Kafka API handlers that read metadata directly, which could expose resources that the client may not see.
fn check_views(source: &Source<'_>, report: &mut Report) {
    if !source.path.starts_with("src/server/kafka/api/") {
        return;
    }
    for pattern in [". image (", ". images (", ". stable_image (", ". image_after (", ". raw_broker ("] {
        for line in matching_lines(source, pattern).into_iter().filter(|line| !source.is_test(*line)) {
            let fix = "use `view()`, which contains only what the client is authorized to see";
            report.add(source.path, line, "the handler bypasses the client's authorized view of the metadata", fix);
        }
    }
}

/// Reports Kafka API handlers that run any number of futures at once, because a client chooses how many there are.
fn check_joins(source: &Source<'_>, report: &mut Report) {
    if !source.path.starts_with("src/server/kafka/api/") {
        return;
    }
    for word in ["join_all", "try_join_all", "FuturesOrdered", "FuturesUnordered"] {
        for line in matching_lines(source, word).into_iter().filter(|line| !source.is_test(*line)) {
            let fix = "use `run_each` from `base/steps.rs`, which limits the futures in flight and yields";
            report.add(source.path, line, format!("`{word}` in a request handler"), fix);
        }
    }
}

/// Reports a `Result` in production code whose error type is `String`, which is not an `Error` and cannot carry hints.
fn check_error_types(source: &Source<'_>, report: &mut Report) {
    if !source.path.starts_with("src/") {
        return;
    }
    for token in source.find("Result") {
        let line = source.line(token);
        let open = if source.word(token + 1) == "::" { token + 2 } else { token + 1 };
        if source.word(open) == "<" && has_string_error(source, open) && !source.is_test(line) {
            let fix = "use `HintedError` if a person reads the error, or an enum if code must distinguish failures";
            report.add(source.path, line, "the error type is `String`", fix);
        }
    }
}

/// Reports text that sends the user to `--help`, which explains nothing about the failure at hand.
fn check_help_pointers(source: &Source<'_>, rules: &Rules, report: &mut Report) {
    if !source.path.starts_with("src/") || rules.is_exempt(source.path, "--help") {
        return;
    }
    for token in 0..source.len() {
        if source.string(token).is_some_and(|text| text.contains("--help")) && !source.is_test(source.line(token)) {
            let fix = "name the command or flag that helps, or give no hint";
            report.add(source.path, source.line(token), "the text points to `--help`", fix);
        }
    }
}

/// Returns whether the type arguments that start at the `<` at `open` end with a second argument of type `String`.
fn has_string_error(source: &Source<'_>, open: usize) -> bool {
    let close = source.closing_angle_bracket(open);
    // A list that is split over several lines ends with a comma.
    let last = if source.word(close - 1) == "," { close - 2 } else { close - 1 };
    source.word(last) == "String" && source.word(last - 1) == ","
}

fn is_event_id(text: &str) -> bool {
    let is_part = |part: &str| {
        part.starts_with(|first: char| first.is_ascii_lowercase())
            && part.chars().all(|ch| ch.is_ascii_lowercase() || ch.is_ascii_digit() || ch == '_')
    };
    text.contains('.') && text.split('.').all(is_part)
}

fn matching_lines(source: &Source<'_>, pattern: &str) -> Vec<usize> {
    source.find(pattern).into_iter().map(|token| source.line(token)).collect()
}
