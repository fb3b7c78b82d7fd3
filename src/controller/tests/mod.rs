//! Tests the controller with scripts (`tests/scripts/controller/*.txt`), with random command sequences that check its
//! invariants, and with checks of placement and rebalancing.

mod invariants;
mod placement;
mod plans;
mod random;
mod script;
pub(super) mod security;
mod world;
