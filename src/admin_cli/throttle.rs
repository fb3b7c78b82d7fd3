//! The `--throttle` flag of the commands that move partitions.

use std::num::NonZeroU64;

use clap::Args;

/// The units of a rate, each with its number of bytes.
const UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("B", 1),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];

#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Throttle {
    /// Limit what each broker sends and receives for these moves, such as 50MB/s; the limit ends with them
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    throttle: Option<NonZeroU64>,
}

impl Throttle {
    pub(super) fn bytes_per_second(self) -> Option<u64> {
        self.throttle.map(NonZeroU64::get)
    }
}

fn parse_rate(text: &str) -> Result<NonZeroU64, &'static str> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    let (digits, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit()).unwrap_or(size.len()));

    // A lowercase b means bits, and reading it as bytes would allow eight times the intended rate.
    let unit = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit) && !unit.ends_with('b'));
    let rate = unit.and_then(|(_, bytes)| digits.parse::<u64>().ok()?.checked_mul(*bytes));
    rate.and_then(NonZeroU64::new).ok_or("expected a whole number of bytes per second, such as 50MB/s or 512KiB/s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_take_units_of_bytes() {
        for (text, bytes) in [("50MB/s", 50_000_000), ("512KiB/s", 524_288), ("1GB", 1_000_000_000), ("700", 700)] {
            assert_eq!(parse_rate(text).map(NonZeroU64::get), Ok(bytes), "{text}");
        }
        for text in ["", "0MB/s", "MB/s", "-1", "1.5MB/s", "50Mb/s", "50MB/h", "99999999999999GB/s"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
