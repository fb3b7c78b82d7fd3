//! Adds colour to finished text, so that the code that formats it does not need to know about terminals.

const BOLD: &str = "1";
const RED: &str = "1;31";
const GREEN: &str = "32";
const YELLOW: &str = "33";
const CYAN: &str = "36";

/// Whether each output stream gets colour.
#[derive(Clone, Copy, Default)]
pub(crate) struct Colours {
    pub(crate) out: bool,
    pub(crate) err: bool,
}

fn paint(text: &str, style: &str) -> String {
    format!("\x1b[{style}m{text}\x1b[0m")
}

/// Colours the labels, such as `error:`, at the start of lines.
pub(crate) fn paint_labels(text: &str) -> String {
    let paint_line = |line: &str| {
        let labels = [("error:", RED), ("warning:", YELLOW), ("hint:", CYAN), ("note:", BOLD)];
        let painted = labels.iter().find_map(|(label, style)| Some(paint(label, style) + line.strip_prefix(label)?));
        painted.unwrap_or_else(|| line.to_owned())
    };
    text.split_inclusive('\n').map(paint_line).collect()
}

/// Makes table headers bold, and colours the values in `STATE` columns.
pub(crate) fn paint_tables(text: &str) -> String {
    let mut state_column = None;
    let mut is_first_row = true;
    let paint_line = |line: &str| {
        let may_be_header = std::mem::replace(&mut is_first_row, line.is_empty());
        let is_upper_case = line.starts_with(char::is_uppercase) && !line.contains(char::is_lowercase);
        if may_be_header && is_upper_case && line.contains("  ") {
            state_column = line.find("  STATE").map(|position| position + 2);
            return paint(line, BOLD);
        }
        state_column = state_column.filter(|_| !line.is_empty());
        state_column.and_then(|column| paint_state(line, column)).unwrap_or_else(|| line.to_owned())
    };
    text.split('\n').map(paint_line).collect::<Vec<_>>().join("\n")
}

/// Colours the state that starts at character `column`. Returns `None` if that state has no colour.
fn paint_state(line: &str, column: usize) -> Option<String> {
    let (before, rest) = line.split_at(line.char_indices().nth(column)?.0);
    let (state, after) = rest.split_at(rest.find([' ', ',']).unwrap_or(rest.len()));
    let style = match state {
        "active" | "Stable" => GREEN,
        "shutting_down" | "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => YELLOW,
        "fenced" | "unreachable" | "wiped" => RED,
        _ => return None,
    };
    Some(format!("{before}{}{after}", paint(state, style)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_labels_at_the_start_of_a_line_are_coloured() {
        let painted = paint_labels("error: bad hint: x\nhint: retry");
        assert_eq!(painted, "\x1b[1;31merror:\x1b[0m bad hint: x\n\x1b[36mhint:\x1b[0m retry");
    }

    #[test]
    fn only_headers_and_the_state_column_are_coloured() {
        let painted = paint_tables("topics  2\n\nNAME    STATE\nfenced  active\nGRÖSSE  -\n\nlast    fenced\n");
        let table = "\x1b[1mNAME    STATE\x1b[0m\nfenced  \x1b[32mactive\x1b[0m\nGRÖSSE  -";
        assert_eq!(painted, format!("topics  2\n\n{table}\n\nlast    fenced\n"));
    }
}
