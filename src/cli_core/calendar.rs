//! Parses and formats UTC timestamps and durations for the command line.

use jiff::civil::{Date, DateTime};
use toml::value::{Datetime, Offset, Time};

use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::config::Quantity;

const SECOND_MS: i64 = 1000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;

const UNIX_EPOCH: DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp in UTC.
pub(crate) fn format_utc(ms: i64) -> String {
    WallMillis(ms).to_rfc3339()
}

/// Parses a timestamp into milliseconds since the Unix epoch. The default time zone is UTC, as in Kafka's tools.
/// Uses the TOML parser, because TOML dates are RFC 3339 timestamps in which parts may be omitted.
pub(crate) fn parse_time(text: &str) -> Result<i64, HintedError> {
    let expected = || HintedError::new("expected a timestamp such as 2024-03-01T12:30:00 or 2024-03-01T12:30:00+02:00");
    let Ok(Datetime { date: Some(date), time, offset }) = text.parse() else { return Err(expected()) };
    let Time { hour, minute, second, nanosecond } = time.unwrap_or(MIDNIGHT);
    let in_day = i64::from(hour) * HOUR_MS
        + i64::from(minute) * MINUTE_MS
        + i64::from(second.unwrap_or(0)) * SECOND_MS
        + i64::from(nanosecond.unwrap_or(0)) / 1_000_000;
    let zone_offset_ms = match offset {
        Some(Offset::Custom { minutes }) => i64::from(minutes) * MINUTE_MS,
        Some(Offset::Z) | None => 0,
    };
    let date = Date::new(date.year as i16, date.month as i8, date.day as i8).map_err(|_| expected())?;
    Ok(date.duration_since(UNIX_EPOCH.date()).as_secs() * SECOND_MS + in_day - zone_offset_ms)
}

const MIDNIGHT: Time = Time { hour: 0, minute: 0, second: None, nanosecond: None };

/// Parses a duration into milliseconds. Accepts `1d12h`, and the ISO 8601 form `P1DT12H` that Kafka's tools use.
pub(crate) fn parse_duration(text: &str) -> Result<i64, HintedError> {
    const DAYS: (char, i64) = ('D', DAY_MS);
    const TIMES: [(char, i64); 3] = [('H', HOUR_MS), ('M', MINUTE_MS), ('S', SECOND_MS)];
    // In systemd and other tools, `6M` means six months. Taking it for minutes could delete almost a whole topic.
    if text.contains('M') && !text.starts_with(['P', 'p']) {
        return Err(HintedError::new("`M` is ambiguous; use `m` for minutes, or `d` for days"));
    }
    let text = text.to_ascii_uppercase();
    let total = match text.strip_prefix('P') {
        Some(iso) => {
            let (days, times) = iso.split_once('T').unwrap_or((iso, ""));
            sum_units(days, &[DAYS]).zip(sum_units(times, &TIMES)).and_then(|(days, times)| days.checked_add(times))
        }
        // Unlike a setting, a duration has no unit of its own, so a plain number is refused.
        None if text.trim().parse::<u64>().is_ok() => None,
        None => Quantity::MILLISECONDS.parse(&text.to_ascii_lowercase()).ok(),
    };
    let has_digit = text.contains(|character: char| character.is_ascii_digit());
    total.filter(|_| has_digit).ok_or_else(|| HintedError::new("expected a duration such as 90m, 1d12h or P1DT12H"))
}

/// Sums a sequence of integers with unit suffixes, such as `1H30M`, in milliseconds.
fn sum_units(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let mut total = 0_i64;
    while let Some(at) = text.find(|character: char| !character.is_ascii_digit()) {
        let (number, rest) = text.split_at(at);
        let (unit, ms) = units.iter().find(|(unit, _)| rest.starts_with(*unit))?;
        total = total.checked_add(number.parse::<i64>().ok()?.checked_mul(*ms)?)?;
        text = &rest[unit.len_utf8()..];
    }
    text.is_empty().then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_timestamps_as_rfc_3339() {
        assert_eq!(format_utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_utc(951_782_399_999), "2000-02-28T23:59:59.999Z");
        assert_eq!(format_utc(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(format_utc(1_709_251_200_000), "2024-03-01T00:00:00.000Z");
        assert_eq!(format_utc(-1), "1969-12-31T23:59:59.999Z");
    }
    #[test]
    fn parses_timestamps_with_and_without_a_zone() {
        assert_eq!(parse_time("1970-01-01"), Ok(0));
        for day in ["1969-12-31", "1999-03-01", "2000-02-29", "2024-02-29", "2024-03-01", "2100-12-31"] {
            assert_eq!(parse_time(day).map(format_utc), Ok(format!("{day}T00:00:00.000Z")));
        }
        assert_eq!(parse_time("2024-03-01T12:30:05.250").map(format_utc).as_deref(), Ok("2024-03-01T12:30:05.250Z"));
        assert_eq!(parse_time("2024-03-01T00:30:00+02:00").map(format_utc).as_deref(), Ok("2024-02-29T22:30:00.000Z"));
        for invalid in ["", "yesterday", "12:30", "2023-02-29", "2024-03-01T25:00"] {
            assert!(parse_time(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_short_and_iso_8601_durations() {
        assert_eq!(parse_duration("90m"), Ok(90 * MINUTE_MS));
        assert_eq!(parse_duration("1d12h"), Ok(36 * HOUR_MS));
        assert_eq!(parse_duration("P1DT12H"), Ok(36 * HOUR_MS));
        assert_eq!(parse_duration("PT0H30M5S"), Ok(30 * MINUTE_MS + 5 * SECOND_MS));
        for invalid in ["", "P", "5", "h", "P1M", "6M", "1w", "-1h", "99999999999999d"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
