//! The error type and the number parsing that all logical types share.

use crate::schema::json::Json;

/// The reason why input was refused.
pub(in crate::schema::avro) enum InputError {
    /// The input does not look like a value of the type. `LogicalType::expected` describes one.
    WrongForm,
    /// The input looks like a value of the type, but cannot be stored exactly.
    Inexact(&'static str),
}

/// Returns a JSON integer that is not negative.
pub(super) fn to_count(value: &Json) -> Option<usize> {
    let Json::Number(number) = value else { return None };
    usize::try_from(number.as_u64()?).ok()
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Splits a number such as `19.990` into the digits before its point, and those after it without trailing zeros.
pub(super) fn split_at_point(text: &str) -> Result<(&str, &str), InputError> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !is_digits(whole) || !is_digits(fraction) {
        return Err(InputError::WrongForm);
    }
    Ok((whole, fraction.trim_end_matches('0')))
}
