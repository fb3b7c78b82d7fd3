//! The wall clock of the operating system.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::clock::{WallClock, WallMillis};

pub(super) struct SystemClock;

impl WallClock for SystemClock {
    fn now(&self) -> WallMillis {
        // A time before 1970 is reported as 0. It is wrong either way, and safety does not depend on it.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallMillis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
    }
}
