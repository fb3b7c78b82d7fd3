//! Avro's dates, times and timestamps, in the notation of RFC 3339.
//!
//! A date is stored in days since 1970. The others are stored in ticks, of which a second has `10^digits`. The parser
//! is stricter than general ones, which drop digits, ignore a time zone, or move a leap second.

use jiff::SignedDuration;
use jiff::civil::Date;

use super::input::{InputError, is_digits, split_at_point};

const EPOCH: Date = jiff::civil::date(1970, 1, 1);
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Returns `None` for a date whose year does not have four digits.
pub(super) fn format_date(days: i64) -> Option<String> {
    let date = EPOCH.checked_add(SignedDuration::from_secs(days.checked_mul(DAY_SECONDS)?)).ok()?;
    (date.year() >= 0).then(|| format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day()))
}

/// Returns `None` for a time that is not within one day.
pub(super) fn format_time(ticks: i64, digits: u32) -> Option<String> {
    let second_ticks = 10_i64.pow(digits);
    if !(0..DAY_SECONDS * second_ticks).contains(&ticks) {
        return None;
    }
    let seconds = ticks / second_ticks;
    let clock = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    Some(format!("{clock}.{:0width$}", ticks % second_ticks, width = digits as usize))
}

pub(super) fn format_local_timestamp(ticks: i64, digits: u32) -> Option<String> {
    let day_ticks = DAY_SECONDS * 10_i64.pow(digits);
    let date = format_date(ticks.div_euclid(day_ticks))?;
    Some(format!("{date}T{}", format_time(ticks.rem_euclid(day_ticks), digits)?))
}

pub(super) fn parse_date(text: &str) -> Result<i64, InputError> {
    let [year, month, day] = parse_fields(text, '-', [4, 2, 2])?;
    let date = Date::new(year as i16, month as i8, day as i8);
    let date = date.map_err(|_| InputError::Inexact("the date does not exist"))?;
    Ok(date.duration_since(EPOCH).as_secs() / DAY_SECONDS)
}

pub(super) fn parse_time(text: &str, digits: u32) -> Result<i64, InputError> {
    let (clock, seconds) = text.rsplit_once(':').ok_or(InputError::WrongForm)?;
    let (seconds, fraction) = split_at_point(seconds)?;
    let [seconds] = parse_fields(seconds, ':', [2])?;
    let minutes = parse_minutes(clock)?;
    if seconds >= 60 {
        return Err(InputError::Inexact("the seconds must be below 60, because Avro has no leap seconds"));
    }
    if fraction.len() > digits as usize {
        return Err(InputError::Inexact("the seconds have more digits after the point than the type can store"));
    }
    let fraction_ticks = to_number(fraction) * 10_i64.pow(digits - fraction.len() as u32);
    Ok((minutes * 60 + seconds) * 10_i64.pow(digits) + fraction_ticks)
}

pub(super) fn parse_local_timestamp(text: &str, digits: u32) -> Result<i64, InputError> {
    parse_with_offset(text, digits, 0)
}

/// Parses a timestamp that ends with `Z` or with an offset such as `+02:00`.
pub(super) fn parse_timestamp(text: &str, digits: u32) -> Result<i64, InputError> {
    if let Some(local) = text.strip_suffix('Z') {
        return parse_with_offset(local, digits, 0);
    }
    let (local, zone) = text.split_at(text.rfind(['+', '-']).ok_or(InputError::WrongForm)?);
    let minutes = parse_minutes(&zone[1..])?;
    parse_with_offset(local, digits, if zone.starts_with('-') { -minutes } else { minutes })
}

fn parse_with_offset(text: &str, digits: u32, offset_minutes: i64) -> Result<i64, InputError> {
    let (date, time) = text.split_once('T').ok_or(InputError::WrongForm)?;
    let time_ticks = parse_time(time, digits)?;
    let midnight_seconds = parse_date(date)? * DAY_SECONDS - offset_minutes * 60;

    // The first day that nanoseconds can express starts before the smallest `long`, so the sum needs more bits.
    let ticks = i128::from(midnight_seconds) * 10_i128.pow(digits) + i128::from(time_ticks);
    i64::try_from(ticks).map_err(|_| InputError::Inexact("the timestamp is outside the range of its type"))
}

/// Converts `HH:MM` to minutes.
fn parse_minutes(text: &str) -> Result<i64, InputError> {
    let [hours, minutes] = parse_fields(text, ':', [2, 2])?;
    if hours >= 24 || minutes >= 60 {
        return Err(InputError::Inexact("the time does not exist"));
    }
    Ok(hours * 60 + minutes)
}

/// Parses numbers that have exactly the given numbers of digits.
fn parse_fields<const N: usize>(text: &str, separator: char, widths: [usize; N]) -> Result<[i64; N], InputError> {
    if !text.split(separator).map(str::len).eq(widths) || !text.split(separator).all(is_digits) {
        return Err(InputError::WrongForm);
    }
    let mut fields = text.split(separator);
    Ok(widths.map(|_| fields.next().map_or(0, to_number)))
}

/// Converts a few digits, or none, to a number.
fn to_number(digits: &str) -> i64 {
    digits.bytes().fold(0, |number, digit| number * 10 + i64::from(digit - b'0'))
}
