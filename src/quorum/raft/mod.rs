//! Connects openraft to the metadata store, the network and the state machine.

pub(crate) mod codec;
pub(crate) mod counters;
pub(crate) mod handle;
pub(crate) mod hard_state;
pub(crate) mod log;
pub(crate) mod network;
pub(crate) mod state_machine;
pub(crate) mod timeouts;
pub(crate) mod timers;
pub(crate) mod types;
