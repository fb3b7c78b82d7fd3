//! The arithmetic and equality of JSON values as JSON Schema defines them, and paths for messages.

use std::cmp::Ordering;

use serde_json::Number;

use super::model::{ARRAY, BOOLEAN, FRACTION, INTEGER, NULL, OBJECT, STRING, Types};
use crate::schema::json::Json;
use crate::schema::{Budget, SchemaError};

/// The cost of formatting the two numbers in [`is_multiple`].
const FORMAT_STEPS: usize = 8;

/// The cost of copying and printing one value, apart from the length of its text.
const COPY_STEPS: usize = 2;

pub(super) fn type_of(value: &Json) -> Types {
    match value {
        Json::Null => NULL,
        Json::Bool(_) => BOOLEAN,
        Json::Number(number) if to_float(number).fract() == 0.0 => INTEGER,
        Json::Number(_) => FRACTION,
        Json::String(_) => STRING,
        Json::Array(_) => ARRAY,
        Json::Object(_) => OBJECT,
    }
}

fn to_float(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

fn to_integer(number: &Number) -> Option<i128> {
    let float = to_float(number);
    number.as_i128().or((float.fract() == 0.0 && float.abs() < 1e38).then_some(float as i128))
}

/// Compares two numbers without rounding large integers.
pub(super) fn compare_numbers(left: &Number, right: &Number) -> Ordering {
    match (to_integer(left), to_integer(right)) {
        (Some(left), Some(right)) => left.cmp(&right),
        _ => to_float(left).total_cmp(&to_float(right)),
    }
}

/// Divides in decimal, so that 0.3 is a multiple of 0.1. `divisor` must be positive.
pub(super) fn is_multiple(number: &Number, divisor: &Number, budget: &mut Budget) -> Result<bool, SchemaError> {
    let (digits, exponent) = to_decimal(number);
    let (divisor, divisor_exponent) = to_decimal(divisor);
    // The divisor has at most 64 bits, so further powers of ten add no factor that it contains.
    let shift = (exponent - divisor_exponent).min(64);

    // Each power of ten takes a 128-bit division, and three of those take about two steps.
    budget.spend(FORMAT_STEPS + shift.max(0) as usize * 2 / 3)?;
    Ok(digits == 0 || (shift >= 0 && (0..shift).fold(digits % divisor, |rest, _| rest * 10 % divisor) == 0))
}

/// Returns a number's digits without trailing zeros, and the power of ten that they are multiplied by.
fn to_decimal(number: &Number) -> (u128, i32) {
    let text = number.as_i128().map_or_else(|| format!("{:e}", to_float(number)), |integer| format!("{integer:e}"));
    let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
    let digits = mantissa.replace(['-', '.'], "");
    (digits.parse().unwrap_or_default(), exponent.parse::<i32>().unwrap_or_default() + 1 - digits.len() as i32)
}

/// Returns a copy of a value with sorted keys, in which `1.0` is `1`. Equal values then have the same text.
pub(super) fn canonical(value: &Json) -> Json {
    match value {
        Json::Number(number) => Json::Number(to_integer(number).and_then(Number::from_i128).unwrap_or(number.clone())),
        Json::Array(items) => Json::Array(items.iter().map(canonical).collect()),
        Json::Object(members) => {
            let mut members: Vec<_> = members.iter().map(|(key, value)| (key.clone(), canonical(value))).collect();
            members.sort_by(|left, right| left.0.cmp(&right.0));
            Json::Object(members)
        }
        _ => value.clone(),
    }
}

/// Returns the steps to charge for copying and printing a value and all values in it, apart from their text.
pub(super) fn copy_cost(value: &Json) -> usize {
    let nested: usize = match value {
        Json::Array(items) => items.iter().map(copy_cost).sum(),
        Json::Object(members) => members.iter().map(|(_, member)| COPY_STEPS + copy_cost(member)).sum(),
        _ => 0,
    };
    COPY_STEPS + nested
}

/// Returns the steps to charge for looking up, comparing or scanning a text.
pub(super) fn text_cost(text: &str) -> usize {
    1 + text.len() / 64
}

/// Shortens a client's text for use in a message.
pub(super) fn shorten(text: &str) -> String {
    text.char_indices().nth(100).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

/// One part of a path in a schema or a document.
#[derive(Clone, Copy)]
pub(super) enum Segment<'a> {
    Name(&'a str),
    Index(usize),
}

/// Formats a path as a JSON pointer, such as `#/properties/name`.
pub(super) fn format_path<'a>(path: impl IntoIterator<Item = &'a Segment<'a>>) -> String {
    path.into_iter().fold("#".to_owned(), |text, segment| match segment {
        Segment::Name(name) => text + "/" + &shorten(name).replace('~', "~0").replace('/', "~1"),
        Segment::Index(index) => text + "/" + &index.to_string(),
    })
}
