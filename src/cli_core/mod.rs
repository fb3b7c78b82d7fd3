//! The code that the programs of the `dohle` command share: the admin commands, the lab, the benchmark and Kafka's
//! tools.
//!
//! It covers output, errors, credentials and common arguments. `server.rs` is here because the lab and Kafka's start
//! script run a node too.

pub(crate) mod arguments;
pub(crate) mod calendar;
pub(crate) mod colour;
pub(crate) mod console;
pub(crate) mod credentials;
pub(crate) mod error;
pub(crate) mod lab_manifest;
pub(crate) mod server;
pub(crate) mod temp_dir;
