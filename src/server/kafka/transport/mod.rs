//! Reads request frames from client connections and writes the responses in order.

pub(crate) mod connection;
pub(crate) mod connection_quotas;
pub(crate) mod disconnect;
pub(crate) mod memory;
pub(crate) mod memory_meter;
pub(crate) mod read_buffer;
pub(crate) mod response_queue;
pub(crate) mod timeouts;
pub(crate) mod write_buffer;
