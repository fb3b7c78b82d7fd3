//! Prints findings, for `dohle status` and `dohle explain`.

use crate::cli_core::console::printable;
use crate::grpc::admin::Finding;

/// Formats a finding as its sentence, followed by indented lines with its evidence and what to do.
pub(super) fn format_finding(finding: &Finding) -> String {
    let sentence = printable(&finding.sentence);
    let mut text = match finding.severity.as_str() {
        "info" => format!("{sentence}\n"),
        severity => format!("{severity}: {sentence} [{}]\n", finding.id),
    };
    for evidence in &finding.evidence {
        text += &format!("  {}: {}\n", printable(&evidence.name), printable(&evidence.value));
    }
    for (label, line) in [("hint", &finding.hint), ("run", &finding.command)] {
        if let Some(line) = line {
            text += &format!("  {label}: {}\n", printable(line));
        }
    }
    text
}
