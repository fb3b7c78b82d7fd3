//! Configures the coordinators' totals of memory, and warns of requests that did not fit in them.

use tracing::warn;

use crate::base::time::Millis;
use crate::config::{KeyName, ResolvedConfig, key};
use crate::coordinator::totals::Totals;

const MEMBER_MEMORY: KeyName<i64> = key!("dohle.group.member.memory.bytes");
const GROUP_MEMORY: KeyName<i64> = key!("dohle.group.state.memory.bytes");
const TRANSACTION_MEMORY: KeyName<i64> = key!("dohle.transaction.state.memory.bytes");

pub(in crate::broker) fn configure_totals(node: &ResolvedConfig) -> Totals {
    let bytes = |setting| node.number(setting).unsigned_abs();
    Totals::new(bytes(MEMBER_MEMORY), bytes(GROUP_MEMORY), bytes(TRANSACTION_MEMORY))
}

/// Warns of recent rejections. The warning names the setting, so that an operator can raise it.
pub(in crate::broker) fn log_rejections(totals: &Totals, now: Millis) {
    let settings = [
        (&totals.members, MEMBER_MEMORY),
        (&totals.groups, GROUP_MEMORY),
        (&totals.windows, GROUP_MEMORY),
        (&totals.transactions, TRANSACTION_MEMORY),
        (&totals.markers, TRANSACTION_MEMORY),
    ];
    for (total, setting) in settings {
        if let Some(rejection) = total.take_rejection(now) {
            warn!(
                event = "coordinator.memory_exhausted",
                principal = %rejection.usage.owner,
                used_bytes = rejection.usage.used,
                allowed_bytes = rejection.allowance,
                setting = setting.name(),
                "rejected a request because its principal has used up its part of the coordinators' memory"
            );
        }
    }
}
