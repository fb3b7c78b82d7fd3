//! Limits how often something happens, such as a warning that any client can cause.
//!
//! The caller supplies the time, so state machines can use a cooldown with `Millis`, and other code with an `Instant`.

use std::ops::Add;
use std::time::Duration;

/// A pause after an action, during which the action must not be repeated. A new one allows the action at once.
#[derive(Clone)]
pub(crate) struct Cooldown<Time> {
    ends_at: Option<Time>,
}

// Deriving this would require a default time, which `Instant` does not have.
impl<Time> Default for Cooldown<Time> {
    fn default() -> Self {
        Self { ends_at: None }
    }
}

impl<Time: Copy + Ord + Add<Duration, Output = Time>> Cooldown<Time> {
    /// Returns whether the action is allowed at `now`, and if so starts a pause of `duration`.
    pub fn try_start(&mut self, now: Time, duration: Duration) -> bool {
        let has_ended = self.ends_at.is_none_or(|ends_at| now >= ends_at);
        if has_ended {
            self.ends_at = Some(now + duration);
        }
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Millis;

    #[test]
    fn only_an_allowed_action_starts_a_pause() {
        let mut cooldown = Cooldown::<Millis>::default();
        let allowed = [0, 9, 10, 19, 25, 34].map(|now| cooldown.try_start(Millis(now), Duration::from_millis(10)));
        assert_eq!(allowed, [true, false, true, false, true, false]);
    }
}
