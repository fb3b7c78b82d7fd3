//! Converts Avro's logical types between their stored values and the JSON that people read and write.
//!
//! Avro's JSON encoding ignores logical types, so it shows a decimal as bytes and a timestamp as a number. Input in
//! that form looks plausible but means something else: the bytes of the text `19.99` are the amount 2114127281.21.
//! This module therefore follows two rules:
//!
//! 1. Input has one meaning, and is stored exactly or refused.
//! 2. Output is valid input for the same bytes. A stored value without a readable form is `{"raw": VALUE}`.

mod decimal;
mod input;
#[cfg(test)]
mod tests;
mod time;

use super::{Kind, Properties};
use crate::schema::json::Json;
use decimal::Decimal;
use input::to_count;

pub(super) use input::InputError;

/// The key of the object that holds a value in Avro's own JSON encoding.
pub(super) const RAW_KEY: &str = "raw";

const UUID_BYTES: usize = 16;

/// The number of hexadecimal digits in each part of a UUID.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// The parts of a duration, in their stored order. Each is an unsigned 32-bit number in little-endian order.
const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];

/// A logical type. `digits` is the number of digits after the point of the seconds.
#[derive(Clone, Copy)]
pub(super) enum LogicalType {
    Decimal(Decimal),
    /// A decimal that is invalid or too large to convert. Reading its input as bytes would store a wrong amount.
    RawDecimal,
    UuidText,
    UuidBytes,
    Date,
    Time {
        digits: u32,
    },
    Timestamp {
        digits: u32,
    },
    LocalTimestamp {
        digits: u32,
    },
    Duration,
}

/// A value of the type that a logical type annotates.
pub(super) enum Stored {
    Number(i64),
    Bytes(Vec<u8>),
}

impl LogicalType {
    /// Returns the logical type of a type. As the specification requires, one that is unknown or annotates the wrong
    /// type is ignored.
    pub(super) fn find(kind: &Kind, properties: &Properties) -> Option<Self> {
        let property = |key: &str| properties.iter().find(|(name, _)| name == key).map(|(_, value)| value);
        let decimal = |size: Option<usize>| {
            Decimal::new(property("precision"), property("scale"), size).map_or(Self::RawDecimal, Self::Decimal)
        };
        Some(match (property("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes) => decimal(None),
            ("decimal", Kind::Fixed(size)) => decimal(Some(*size)),
            ("big-decimal", Kind::Bytes) => Self::RawDecimal,
            ("uuid", Kind::String) => Self::UuidText,
            ("uuid", Kind::Fixed(UUID_BYTES)) => Self::UuidBytes,
            ("date", Kind::Int) => Self::Date,
            ("time-millis", Kind::Int) => Self::Time { digits: 3 },
            ("time-micros", Kind::Long) => Self::Time { digits: 6 },
            ("timestamp-millis", Kind::Long) => Self::Timestamp { digits: 3 },
            ("timestamp-micros", Kind::Long) => Self::Timestamp { digits: 6 },
            ("timestamp-nanos", Kind::Long) => Self::Timestamp { digits: 9 },
            ("local-timestamp-millis", Kind::Long) => Self::LocalTimestamp { digits: 3 },
            ("local-timestamp-micros", Kind::Long) => Self::LocalTimestamp { digits: 6 },
            ("local-timestamp-nanos", Kind::Long) => Self::LocalTimestamp { digits: 9 },
            ("duration", Kind::Fixed(12)) => Self::Duration,
            _ => return None,
        })
    }

    /// Describes valid input, for an error message.
    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Decimal(_) => r#"expected a decimal in quotes, such as "19.99""#,
            Self::RawDecimal => r#"this kind of decimal cannot be converted; write its bytes as {"raw": "BYTES"}"#,
            Self::UuidText | Self::UuidBytes => r#"expected a UUID such as "123e4567-e89b-12d3-a456-426614174000""#,
            Self::Date => r#"expected a date such as "2024-03-01", or {"raw": NUMBER}"#,
            Self::Time { .. } => r#"expected a time such as "12:30:00.250", or {"raw": NUMBER}"#,
            Self::Timestamp { .. } => {
                r#"expected a timestamp with a time zone, such as "2024-03-01T12:30:00Z", or {"raw": NUMBER}"#
            }
            Self::LocalTimestamp { .. } => {
                r#"expected a timestamp without a time zone, such as "2024-03-01T12:30:00", or {"raw": NUMBER}"#
            }
            Self::Duration => r#"expected a duration such as {"months": 0, "days": 1, "milliseconds": 500}"#,
        }
    }

    /// Returns the steps that converting one value may take.
    pub(super) fn cost(self) -> usize {
        if let Self::Decimal(decimal) = self { decimal.cost() } else { 1 }
    }

    /// Converts input to the value that is stored.
    pub(super) fn parse(self, value: &Json) -> Result<Stored, InputError> {
        let text = || value.as_str().ok_or(InputError::WrongForm);
        match self {
            Self::Decimal(decimal) => decimal.parse(value).map(Stored::Bytes),
            Self::RawDecimal => Err(InputError::WrongForm),
            Self::UuidText => {
                let text = text()?;
                parse_uuid(text).map(|_| Stored::Bytes(text.as_bytes().to_vec())).ok_or(InputError::WrongForm)
            }
            Self::UuidBytes => parse_uuid(text()?).map(Stored::Bytes).ok_or(InputError::WrongForm),
            Self::Date => time::parse_date(text()?).map(Stored::Number),
            Self::Time { digits } => time::parse_time(text()?, digits).map(Stored::Number),
            Self::Timestamp { digits } => time::parse_timestamp(text()?, digits).map(Stored::Number),
            Self::LocalTimestamp { digits } => time::parse_local_timestamp(text()?, digits).map(Stored::Number),
            Self::Duration => parse_duration(value).map(Stored::Bytes).ok_or(InputError::WrongForm),
        }
    }

    /// Converts a stored `int` or `long` to JSON. Returns `None` if it has no readable form.
    pub(super) fn format_number(self, number: i64) -> Option<String> {
        let text = match self {
            Self::Date => time::format_date(number)?,
            Self::Time { digits } => time::format_time(number, digits)?,
            Self::Timestamp { digits } => time::format_local_timestamp(number, digits)? + "Z",
            Self::LocalTimestamp { digits } => time::format_local_timestamp(number, digits)?,
            _ => return None,
        };
        Some(format!("\"{text}\""))
    }

    /// Converts a stored `bytes`, `fixed` or `string` to JSON. Returns `None` if it has no readable form.
    pub(super) fn format_bytes(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Decimal(decimal) => decimal.format(bytes),
            Self::UuidText => {
                let text = str::from_utf8(bytes).ok()?;
                parse_uuid(text).map(|_| format!("\"{text}\""))
            }
            Self::UuidBytes => {
                let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                let mut rest = digits.chars();
                let groups = UUID_GROUPS.map(|length| rest.by_ref().take(length).collect::<String>());
                Some(format!("\"{}\"", groups.join("-")))
            }
            Self::Duration => {
                let numbers = bytes.as_chunks::<4>().0.iter().map(|part| u32::from_le_bytes(*part));
                let members = DURATION_PARTS.iter().zip(numbers).map(|(name, number)| format!("\"{name}\":{number}"));
                Some(format!("{{{}}}", members.collect::<Vec<_>>().join(",")))
            }
            _ => None,
        }
    }
}

fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    if !text.split('-').map(str::len).eq(UUID_GROUPS) {
        return None;
    }
    let digits: Vec<u32> = text.chars().filter(|it| *it != '-').map(|it| it.to_digit(16)).collect::<Option<_>>()?;
    Some(digits.as_chunks::<2>().0.iter().map(|&[high, low]| (high * 16 + low) as u8).collect())
}

fn parse_duration(value: &Json) -> Option<Vec<u8>> {
    if !matches!(value, Json::Object(members) if members.len() == DURATION_PARTS.len()) {
        return None;
    }
    let mut bytes = Vec::new();
    for name in DURATION_PARTS {
        bytes.extend(u32::try_from(to_count(value.get(name)?)?).ok()?.to_le_bytes());
    }
    Some(bytes)
}
