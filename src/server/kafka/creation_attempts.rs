//! Spaces out the attempts to create the internal topics of streams groups.
//!
//! Every heartbeat of a group that lacks a topic could create it, and each member sends several in a second. Only one
//! of them calls the controller. The others get the result of that attempt, until a pause has passed.
//!
//! An attempt uses the permissions, limits and quota of its principal, so each principal has its own attempts. Its
//! failure neither delays another principal nor is shown to one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::kafka_wire::Text;
use crate::security::Principal;

/// The number of attempts that a broker remembers. Owners share it by the rule in `base/ledger.rs`. An attempt that
/// cannot be remembered does not start, so this also limits the rate of commands.
const MAX_ATTEMPTS: u64 = 1_000;

/// The pause after a failure. An attempt whose connection has closed before it ended counts as one.
const FAILURE_PAUSE: Duration = Duration::from_secs(3);

/// The pause after a success, in which this broker learns of the new topics if its metadata lags.
const SUCCESS_PAUSE: Duration = Duration::from_secs(1);

/// The recent attempts of one broker, by principal and group.
#[derive(Default)]
pub(super) struct CreationAttempts {
    attempts: Mutex<BTreeMap<(Principal, Text), Attempt>>,
}

struct Attempt {
    owner: Owner,
    retry_at: Instant,
    failure: Option<Text>,
}

/// Whether a heartbeat may call the controller.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Turn {
    Granted,
    /// The heartbeat comes too early. `failure` describes the last attempt, if that has failed.
    Postponed {
        failure: Option<Text>,
    },
}

impl CreationAttempts {
    /// Starts an attempt, unless another one is running or has just ended.
    pub fn begin(&self, owner: &Owner, principal: &Principal, group: &Text, now: Instant) -> Turn {
        let key = (principal.clone(), group.detached());
        let mut attempts = self.attempts.lock();
        if let Some(last) = attempts.get(&key).filter(|last| now < last.retry_at) {
            return Turn::Postponed { failure: last.failure.clone() };
        }

        attempts.retain(|_, attempt| now < attempt.retry_at);
        let used = attempts.values().filter(|attempt| attempt.owner == *owner).count() as u64;
        let used_by_others = attempts.len() as u64 - used;
        if used >= owner.allowance(MAX_ATTEMPTS, used_by_others) {
            return Turn::Postponed { failure: None };
        }
        attempts.insert(key, Attempt { owner: owner.clone(), retry_at: now + FAILURE_PAUSE, failure: None });
        Turn::Granted
    }

    /// Records the result of an attempt, and starts its pause.
    pub fn finish(&self, principal: &Principal, group: &Text, failure: Option<Text>, now: Instant) {
        let key = (principal.clone(), group.clone());
        if let Some(attempt) = self.attempts.lock().get_mut(&key) {
            attempt.retry_at = now + if failure.is_some() { FAILURE_PAUSE } else { SUCCESS_PAUSE };
            attempt.failure = failure;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT_PAUSE: Turn = Turn::Postponed { failure: None };

    fn begin(attempts: &CreationAttempts, user: &str, group: &str, now: Instant) -> Turn {
        let principal = Principal::user(user);
        attempts.begin(&Owner::new(principal.as_str()), &principal, &Text::from(group), now)
    }

    #[test]
    fn a_failure_is_reported_only_to_its_principal_until_the_pause_ends() {
        let attempts = CreationAttempts::default();
        let now = Instant::now();
        assert_eq!(begin(&attempts, "alice", "app", now), Turn::Granted);
        assert_eq!(begin(&attempts, "alice", "app", now), SILENT_PAUSE);

        let failure = Some(Text::from("too many partitions"));
        attempts.finish(&Principal::user("alice"), &Text::from("app"), failure.clone(), now);
        assert_eq!(begin(&attempts, "alice", "app", now + SUCCESS_PAUSE), Turn::Postponed { failure });
        assert_eq!(begin(&attempts, "bob", "app", now + SUCCESS_PAUSE), Turn::Granted);
        assert_eq!(begin(&attempts, "alice", "app", now + FAILURE_PAUSE), Turn::Granted);
    }

    #[test]
    fn an_abandoned_attempt_expires() {
        let attempts = CreationAttempts::default();
        let now = Instant::now();
        assert_eq!(begin(&attempts, "alice", "app", now), Turn::Granted);
        assert_eq!(begin(&attempts, "alice", "app", now + FAILURE_PAUSE), Turn::Granted);
    }

    #[test]
    fn a_principal_with_many_groups_leaves_room_for_others() {
        let attempts = CreationAttempts::default();
        let now = Instant::now();
        let turns = (0..MAX_ATTEMPTS).map(|index| begin(&attempts, "alice", &format!("app-{index}"), now));
        assert_eq!(turns.filter(|turn| *turn == Turn::Granted).count(), 900);
        assert_eq!(begin(&attempts, "bob", "app", now), Turn::Granted);

        assert_eq!(begin(&attempts, "alice", "later", now + FAILURE_PAUSE), Turn::Granted);
        assert_eq!(attempts.attempts.lock().len(), 1);
    }
}
