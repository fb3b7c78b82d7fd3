//! The controller is tested by scripts (`tests/scripts/controller/*.txt`), by random walks that must keep what is
//! promised, and by what it costs.

mod placement;
mod plans;
mod promises;
mod script;
mod walk;
mod world;
