//! Avro's decimals, which store their digits without the point as a big-endian integer in two's complement.
//!
//! The digits are converted one at a time, so no value ever passes through a floating-point number.

use super::input::{InputError, split_at_point, to_count};
use crate::schema::json::Json;

/// The most digits that are converted, which is also the limit of PostgreSQL's `NUMERIC(p, s)`. The time is quadratic
/// in their number, and a schema may declare billions.
const MAX_DECIMAL_DIGITS: usize = 1_000;

/// The longest stored value that is converted. Every number of `MAX_DECIMAL_DIGITS` fits.
const MAX_DECIMAL_BYTES: usize = 512;

/// The keys of the form for `bytes` that are longer than the number needs, as some serializers write them.
const VALUE_KEY: &str = "decimal";
const SIZE_KEY: &str = "size";

#[derive(Clone, Copy)]
pub(in crate::schema::avro) struct Decimal {
    /// The most digits of a value, and how many of them are after the point.
    precision: usize,
    scale: usize,
    fixed_size: Option<usize>,
}

impl Decimal {
    /// Returns `None` if the attributes are invalid, or if no value could be converted within the limits.
    pub(super) fn new(precision: Option<&Json>, scale: Option<&Json>, fixed_size: Option<usize>) -> Option<Self> {
        let precision = to_count(precision?)?.min(MAX_DECIMAL_DIGITS);
        let scale = scale.map_or(Some(0), to_count)?;
        let has_valid_size = fixed_size.is_none_or(|size| (1..=MAX_DECIMAL_BYTES).contains(&size));
        (precision > 0 && scale <= precision && has_valid_size).then_some(Self { precision, scale, fixed_size })
    }

    pub(super) fn cost(self) -> usize {
        1 + self.precision * self.precision / 64
    }

    pub(super) fn parse(self, value: &Json) -> Result<Vec<u8>, InputError> {
        match value {
            Json::String(text) => self.parse_text(text, self.fixed_size),
            // The JSON parser has turned any other number into a float, which may have lost digits.
            Json::Number(number) if !number.is_f64() => self.parse_text(&number.to_string(), self.fixed_size),
            Json::Object(members) if members.len() == 2 && self.fixed_size.is_none() => {
                let text = value.get(VALUE_KEY).and_then(Json::as_str).ok_or(InputError::WrongForm)?;
                let size = value.get(SIZE_KEY).and_then(to_count).filter(|size| *size <= MAX_DECIMAL_BYTES);
                self.parse_text(text, Some(size.ok_or(InputError::WrongForm)?))
            }
            _ => Err(InputError::WrongForm),
        }
    }

    /// Converts a number such as `-19.99` to `size` bytes, or else to as few as possible.
    fn parse_text(self, text: &str, size: Option<usize>) -> Result<Vec<u8>, InputError> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (whole, fraction) = split_at_point(unsigned)?;
        let whole = whole.trim_start_matches('0');
        if fraction.len() > self.scale {
            return Err(InputError::Inexact("the decimal has more digits after the point than its scale allows"));
        }
        if whole.len() > self.precision - self.scale {
            return Err(InputError::Inexact("the decimal has more digits than its precision allows"));
        }

        // The first byte always stays zero, which leaves room for the sign.
        let digits = format!("{whole}{fraction:0<scale$}", scale = self.scale);
        let mut bytes = vec![0_u8; digits.len() / 2 + 2];
        for digit in digits.bytes() {
            let mut carry = u16::from(digit - b'0');
            for byte in bytes.iter_mut().rev() {
                carry += u16::from(*byte) * 10;
                *byte = carry as u8;
                carry >>= 8;
            }
        }
        if text.starts_with('-') {
            negate(&mut bytes);
        }

        let shortest = strip_padding(&bytes);
        let padding = size.unwrap_or(shortest.len()).checked_sub(shortest.len());
        let padding = padding.ok_or(InputError::Inexact("the decimal does not fit in its size"))?;
        let mut stored = vec![if is_negative(shortest) { 0xff } else { 0 }; padding];
        stored.extend_from_slice(shortest);
        Ok(stored)
    }

    /// Returns `None` if `parse` would refuse the number.
    pub(super) fn format(self, bytes: &[u8]) -> Option<String> {
        if !(1..=MAX_DECIMAL_BYTES).contains(&bytes.len()) {
            return None;
        }

        // Each byte holds more than two digits. Rejecting a longer number here keeps the work within `cost`.
        let shortest = strip_padding(bytes);
        if shortest.len() > self.precision / 2 + 2 {
            return None;
        }
        let mut magnitude = shortest.to_vec();
        if is_negative(shortest) {
            negate(&mut magnitude);
        }
        let mut reversed = Vec::new();
        while magnitude.iter().any(|byte| *byte != 0) {
            let mut remainder = 0_u16;
            for byte in &mut magnitude {
                let dividend = remainder * 256 + u16::from(*byte);
                *byte = (dividend / 10) as u8;
                remainder = dividend % 10;
            }
            reversed.push(char::from(b'0' + remainder as u8));
        }
        if reversed.len() > self.precision {
            return None;
        }

        reversed.resize(reversed.len().max(self.scale + 1), '0');
        if self.scale > 0 {
            reversed.insert(self.scale, '.');
        }
        if is_negative(shortest) {
            reversed.push('-');
        }
        let text: String = reversed.into_iter().rev().collect();
        if self.fixed_size.is_none() && shortest.len() < bytes.len() {
            return Some(format!("{{\"{VALUE_KEY}\":\"{text}\",\"{SIZE_KEY}\":{}}}", bytes.len()));
        }
        Some(format!("\"{text}\""))
    }
}

fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|byte| *byte >= 0x80)
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}

/// Removes the leading bytes that only repeat the sign.
fn strip_padding(mut bytes: &[u8]) -> &[u8] {
    while matches!(bytes, [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..]) {
        bytes = &bytes[1..];
    }
    bytes
}
