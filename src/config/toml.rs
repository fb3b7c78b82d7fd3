//! A parser for TOML config files. Table names are joined with dots: `[log] retention.ms` is `log.retention.ms`.

use std::ops::Range;

use ::toml::Spanned;
use ::toml::de::{DeTable, DeValue};

use super::properties::{Entry, SyntaxError};

/// Parses a TOML file, continuing after syntax errors. Returns the entries in line order.
pub(super) fn parse(text: &str) -> (Vec<Entry>, Vec<SyntaxError>) {
    let (document, errors) = DeTable::parse_recoverable(text);
    let malformed = errors.iter().map(|error| SyntaxError {
        line: line_number(text, error.span().unwrap_or(0..0)),
        reason: error.message().to_owned(),
    });
    let mut flattener = Flattener { text, entries: Vec::new(), malformed: malformed.collect() };
    flattener.table("", document.get_ref());
    flattener.entries.sort_by_key(|entry| entry.line);
    (flattener.entries, flattener.malformed)
}

struct Flattener<'a> {
    text: &'a str,
    entries: Vec<Entry>,
    malformed: Vec<SyntaxError>,
}

impl Flattener<'_> {
    fn table(&mut self, prefix: &str, table: &DeTable<'_>) {
        for (name, value) in table {
            let key =
                if prefix.is_empty() { name.get_ref().to_string() } else { format!("{prefix}.{}", name.get_ref()) };
            let line = line_number(self.text, name.span());
            match value.get_ref() {
                DeValue::Table(inner) => self.table(&key, inner),
                leaf => match to_property_value(leaf) {
                    Some(value) => self.entries.push(Entry { line, key, value }),
                    None => {
                        let reason = format!(
                            "{key} is a {}: expected a string, number, boolean or list of these",
                            leaf.type_str()
                        );
                        self.malformed.push(SyntaxError { line, reason });
                    }
                },
            }
        }
    }
}

/// Converts a TOML value to the text used in a properties file. Returns `None` if there is no equivalent.
pub(crate) fn to_property_value(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        DeValue::Array(elements) => {
            let elements = elements.iter().map(Spanned::get_ref);
            let elements = elements.map(|element| if element.is_array() { None } else { to_property_value(element) });
            Some(elements.collect::<Option<Vec<String>>>()?.join(","))
        }
        DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

fn line_number(text: &str, span: Range<usize>) -> usize {
    text.bytes().take(span.start).filter(|byte| *byte == b'\n').count() + 1
}
