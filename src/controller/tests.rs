//! Tests the controller with scripts (`tests/scripts/controller/*.txt`), with random command sequences that check its
//! invariants, and with checks of placement and rebalancing.

mod placement;
mod plans;
mod promises;
mod script;
mod walk;
mod world;
