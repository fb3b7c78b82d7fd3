//! Tests the controller with scripts (`tests/scripts/controller/*.txt`), with random command sequences that check its
//! invariants, with a table of the election rule, and with checks of placement and rebalancing.

mod invariants;
mod leaders;
mod mirror_losses;
mod mirrors;
mod model;
mod placement;
mod plans;
mod random;
mod reassignments;
mod remote;
mod rule;
mod script;
pub(super) mod security;
mod sizes;
mod world;
