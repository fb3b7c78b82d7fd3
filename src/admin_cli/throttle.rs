//! The `--throttle` flag of the commands that move replicas.

use std::num::NonZeroU64;

use clap::Args;

use crate::base::error::HintedError;
use crate::config::Quantity;

#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Throttle {
    /// Limit how fast each broker copies replicas, such as 50MB/s; the limit ends with these moves
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    throttle: Option<NonZeroU64>,
}

impl Throttle {
    pub(super) fn bytes_per_second(self) -> Option<u64> {
        self.throttle.map(NonZeroU64::get)
    }
}

pub(super) fn parse_rate(text: &str) -> Result<NonZeroU64, HintedError> {
    let rate = Quantity::BytesPerSecond.parse(text).map_err(|error| error.to_string())?;

    // A plain number would count bytes, and `--throttle 50` would all but stop the moves. Every unit ends in B.
    if !text.contains('B') {
        return Err(HintedError::new("the rate needs a unit, as in 50MB/s or 512KiB/s"));
    }
    NonZeroU64::new(rate.cast_unsigned()).ok_or_else(|| HintedError::new("the rate must be above zero"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_take_units_of_bytes() {
        for (text, bytes) in [("50MB/s", 50_000_000), ("512KiB/s", 524_288), ("1GB", 1_000_000_000), ("700B", 700)] {
            assert_eq!(parse_rate(text).map(NonZeroU64::get), Ok(bytes), "{text}");
        }
        for text in ["", "50", "50/s", "0MB/s", "MB/s", "-1", "1.5MB/s", "50Mb/s", "50MB/h", "99999999999999GB/s"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
