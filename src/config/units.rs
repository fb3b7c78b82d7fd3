//! Units in the values of settings, such as `7d`, `1GiB` and `50MB/s`.
//!
//! Kafka's clients parse the values that they describe as numbers. A value with a unit is therefore converted where it
//! enters Dohle, in the admin API and in the startup configuration, and only the plain number is stored. The Kafka port
//! accepts no units.

use std::borrow::Cow;

use super::key::{DAY, GIB, HOUR, INT_MAX, KIB, Key, LONG_MAX, MIB, MINUTE, SECOND, Value, ValueType};
use crate::base::error::HintedError;
use crate::base::quote::excerpt;

/// The names of each unit of time, and its length in milliseconds.
const TIME_UNITS: [(&[&str], i64); 5] = [
    (&["ms"], 1),
    (&["s", "sec", "second", "seconds"], SECOND),
    (&["m", "min", "minute", "minutes"], MINUTE),
    (&["h", "hour", "hours"], HOUR),
    (&["d", "day", "days"], DAY),
];

/// The name of each unit of size, and its number of bytes.
const SIZE_UNITS: [(&str, i64); 9] = [
    ("B", 1),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", KIB),
    ("MiB", MIB),
    ("GiB", GIB),
    ("TiB", 1 << 40),
];

/// The kind of amount that a plain number counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Quantity {
    /// A time in units of `unit_ms` milliseconds, which are called `unit_name`.
    Time {
        unit_ms: i64,
        unit_name: &'static str,
    },
    Bytes,
    BytesPerSecond,
}

/// The reason why a text is not an amount of a [`Quantity`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum UnitError {
    #[error("expected a whole number, which may have a unit as in {0}")]
    Malformed(&'static str),
    #[error("the unit is ambiguous; {0}")]
    Ambiguous(&'static str),
    #[error("expected a whole number of {0}")]
    Inexact(&'static str),
    #[error("the value is too large")]
    Overflow,
}

impl Quantity {
    pub(crate) const MILLISECONDS: Self = Self::Time { unit_ms: 1, unit_name: "milliseconds" };

    /// Returns what the numeric setting or quota with this name counts, based on the unit in its name.
    pub(crate) fn of(name: &str) -> Option<Self> {
        let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| name.ends_with(suffix));
        if name.ends_with(".ms") {
            Some(Self::MILLISECONDS)
        } else if ends_with(&[".seconds", ".secs"]) {
            Some(Self::Time { unit_ms: SECOND, unit_name: "seconds" })
        } else if name.ends_with(".minutes") {
            Some(Self::Time { unit_ms: MINUTE, unit_name: "minutes" })
        } else if name.ends_with(".hours") {
            Some(Self::Time { unit_ms: HOUR, unit_name: "hours" })
        } else if ends_with(&[".bytes.per.second", ".throttled.rate", "_byte_rate"]) {
            Some(Self::BytesPerSecond)
        } else if name.contains(".bytes") || ends_with(&[".buffer.size", ".receive.size"]) {
            Some(Self::Bytes)
        } else {
            None
        }
    }

    /// Returns examples of values with a unit.
    pub(crate) fn examples(self) -> &'static str {
        match self {
            Self::Time { .. } => "30s, 15m, 12h or 7d",
            Self::Bytes => "500MB or 1GiB",
            Self::BytesPerSecond => "50MB/s or 512KiB/s",
        }
    }

    /// Parses a plain number, or a number with a unit. A time may have several parts, as in `1d12h`.
    pub(crate) fn parse(self, text: &str) -> Result<i64, UnitError> {
        let text = text.trim();
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return self.parse_digits(text);
        }
        match self {
            Self::Time { unit_ms, unit_name } => {
                let ms = self.parse_milliseconds(text)?;
                if ms % unit_ms == 0 { Ok(ms / unit_ms) } else { Err(UnitError::Inexact(unit_name)) }
            }
            Self::Bytes => self.parse_bytes(text),
            Self::BytesPerSecond => self.parse_bytes(text.strip_suffix("/s").unwrap_or(text)),
        }
    }

    fn malformed(self) -> UnitError {
        UnitError::Malformed(self.examples())
    }

    fn parse_digits(self, digits: &str) -> Result<i64, UnitError> {
        if digits.is_empty() {
            return Err(self.malformed());
        }
        digits.parse().map_err(|_| UnitError::Overflow)
    }

    fn parse_milliseconds(self, mut text: &str) -> Result<i64, UnitError> {
        let mut total = 0_i64;
        while !text.is_empty() {
            let (digits, rest) = split_prefix(text, char::is_ascii_digit);
            let (unit, rest) = split_prefix(rest, char::is_ascii_alphabetic);
            let number = self.parse_digits(digits)?;

            // In systemd and other tools, `6M` means six months. Taking it for minutes could delete a whole topic.
            if unit == "M" {
                return Err(UnitError::Ambiguous("use m for minutes, or d for days"));
            }
            let known = TIME_UNITS.iter().find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)));
            let (_, unit_ms) = known.ok_or(self.malformed())?;

            let part = number.checked_mul(*unit_ms).ok_or(UnitError::Overflow)?;
            total = total.checked_add(part).ok_or(UnitError::Overflow)?;
            text = rest;
        }
        Ok(total)
    }

    fn parse_bytes(self, text: &str) -> Result<i64, UnitError> {
        let (digits, unit) = split_prefix(text, char::is_ascii_digit);
        let number = self.parse_digits(digits)?;
        if unit.is_empty() {
            return Ok(number);
        }

        // Java takes `1G` for a power of two, and Kubernetes for a power of ten.
        if ["K", "M", "G", "T"].iter().any(|prefix| prefix.eq_ignore_ascii_case(unit)) {
            return Err(UnitError::Ambiguous("use KB, MB or GB for powers of 1000, or KiB, MiB or GiB for 1024"));
        }
        let known = SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
        let (_, unit_bytes) = known.ok_or(self.malformed())?;
        if unit.ends_with('b') {
            return Err(UnitError::Ambiguous("a lowercase b can mean bits, so use B for bytes"));
        }
        number.checked_mul(*unit_bytes).ok_or(UnitError::Overflow)
    }
}

/// Splits off the leading characters that match, and drops the spaces that follow them.
fn split_prefix(text: &str, is_match: fn(&char) -> bool) -> (&str, &str) {
    let length = text.find(|character: char| !is_match(&character)).unwrap_or(text.len());
    let (prefix, rest) = text.split_at(length);
    (prefix, rest.trim_start())
}

impl Key {
    pub(super) fn quantity(&self) -> Option<Quantity> {
        let is_number = matches!(self.kind, ValueType::Short | ValueType::Int | ValueType::Long | ValueType::Double);
        Quantity::of(self.name).filter(|_| is_number)
    }

    /// Converts a value with a unit to the plain number. Any other text is returned as it is, for `parse` to check.
    pub(crate) fn convert_unit<'a>(&self, text: &'a str) -> Result<Cow<'a, str>, HintedError> {
        let Some(quantity) = self.quantity() else { return Ok(Cow::Borrowed(text)) };
        let value = text.trim();
        let starts_with_digit = value.starts_with(|character: char| character.is_ascii_digit());
        if !starts_with_digit || value.parse::<f64>().is_ok() {
            return Ok(Cow::Borrowed(text));
        }

        let invalid = |reason: String| HintedError::new(format!("{} = \"{}\": {reason}", self.name, excerpt(value)));
        let number = quantity.parse(value).map_err(|error| invalid(error.to_string()))?;

        // The error of `parse` would show a number that the user never wrote.
        let (min, max) = self.bounds();
        if number < min {
            return Err(invalid(format!("that is {number}, but the minimum is {min}")));
        }
        if number > max {
            return Err(invalid(format!("that is {number}, but the maximum is {max}")));
        }
        Ok(Cow::Owned(number.to_string()))
    }

    /// Returns a warning if `text` is a retention without a unit that was probably meant in a larger one.
    pub(crate) fn check_retention(&self, text: &str) -> Option<String> {
        let number: i64 = text.trim().parse().ok()?;
        let (unit, examples) = match self.name {
            // Whole minutes are deliberate, whereas 7 and 86400 were probably meant as days and seconds.
            "retention.ms" | "log.retention.ms" if number == 0 || (number % MINUTE > 0 && number < HOUR) => {
                ("ms", "7d")
            }
            "retention.bytes" | "log.retention.bytes" if (0..MIB).contains(&number) => ("bytes", "10GiB"),
            _ => return None,
        };
        Some(format!(
            "{}={number} keeps only {number} {unit} of records; add a unit, as in {examples}, or use -1 for no limit",
            self.name
        ))
    }

    /// Formats a duration or size in a larger unit, such as "7 days".
    pub(crate) fn humanize(&self, value: &Value) -> Option<String> {
        const TIMES: &[(i64, &str)] = &[(DAY, "day"), (HOUR, "hour"), (MINUTE, "min"), (SECOND, "s")];
        const SIZES: &[(i64, &str)] = &[(GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")];
        let Value::Integer(number) = *value else { return None };
        if number == LONG_MAX || number == INT_MAX {
            return Some("no limit".to_owned());
        }
        let (units, own_size, per_time) = match self.quantity()? {
            Quantity::Time { unit_ms, .. } => (TIMES, unit_ms, ""),
            Quantity::Bytes => (SIZES, 1, ""),
            Quantity::BytesPerSecond => (SIZES, 1, "/s"),
        };
        let number = number.checked_mul(own_size).filter(|number| *number > 0)?;
        let (size, unit) = units.iter().find(|(size, _)| *size > own_size && number % size == 0)?;
        let plural = if matches!(*unit, "day" | "hour") && number != *size { "s" } else { "" };
        Some(format!("{} {unit}{plural}{per_time}", number / size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table;

    fn find(name: &str) -> &'static Key {
        table::topic_key(name).or_else(|| table::server_key(name)).expect("the key should be declared")
    }

    #[test]
    fn a_unit_is_converted_to_that_of_the_key() {
        for (name, text, plain) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", " 1d 12h ", "129600000"),
            ("retention.ms", "1m500ms", "60500"),
            ("log.retention.hours", "2 days", "48"),
            ("offsets.retention.minutes", "3H", "180"),
            ("retention.bytes", "1GiB", "1073741824"),
            ("retention.bytes", "2 TB", "2000000000000"),
            ("leader.replication.throttled.rate", "50MB/s", "50000000"),
            ("log.cleaner.io.max.bytes.per.second", "1KiB", "1024"),
        ] {
            assert_eq!(find(name).convert_unit(text).as_deref(), Ok(plain), "{name}={text}");
        }
    }

    #[test]
    fn other_values_are_left_to_the_key() {
        for (name, text) in [
            ("retention.ms", "-1"),
            ("retention.ms", "-1d"),
            ("retention.ms", "soon"),
            ("num.partitions", "3d"),
            ("broker.rack", "1d"),
            ("log.cleaner.io.max.bytes.per.second", "1.5E8"),
        ] {
            assert_eq!(find(name).convert_unit(text).as_deref(), Ok(text), "{name}={text}");
        }
    }

    #[test]
    fn a_wrong_ambiguous_or_overflowing_unit_is_refused() {
        for (name, text, reason) in [
            ("retention.ms", "1GiB", "a unit as in 30s"),
            ("retention.ms", "1.5h", "a whole number"),
            ("retention.ms", "1h30", "a whole number"),
            ("retention.ms", "1é", "a whole number"),
            ("retention.ms", "6M", "ambiguous"),
            ("retention.ms", "999999999999999d", "too large"),
            ("retention.ms", "99999999999999999999d", "too large"),
            ("retention.ms", "9223372036854775807ms1ms", "too large"),
            ("log.retention.hours", "90m", "a whole number of hours"),
            ("retention.bytes", "7d", "a unit as in 500MB"),
            ("retention.bytes", "50MB/s", "a unit as in 500MB"),
            ("retention.bytes", "1G", "ambiguous"),
            ("retention.bytes", "1gb", "bits"),
            ("retention.bytes", "9999999TiB", "too large"),
            ("segment.bytes", "2GiB", "that is 2147483648, but the maximum is 2147483647"),
            ("segment.bytes", "1MB", "that is 1000000, but the minimum is 1048576"),
            ("leader.replication.throttled.rate", "50MB/h", "a unit as in 50MB/s"),
        ] {
            let error = find(name).convert_unit(text).expect_err(text).message;
            assert!(error.starts_with(&format!("{name} = \"{text}\": ")) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn only_a_small_retention_without_a_unit_is_suspicious() {
        let warns = |name: &str, text: &str| find(name).check_retention(text).is_some();
        assert!(["0", "7", "86400", "604800"].iter().all(|text| warns("retention.ms", text)), "a mistake was missed");
        for text in ["7ms", "-1", "60000", "3600001", "604800000"] {
            assert!(!warns("retention.ms", text), "{text}");
        }
        assert_eq!(
            ["10", "10B", "-1", "1048576"].map(|text| warns("retention.bytes", text)),
            [true, false, false, false]
        );
        assert_eq!([warns("log.retention.ms", "7"), warns("segment.ms", "7")], [true, false]);
    }
}
