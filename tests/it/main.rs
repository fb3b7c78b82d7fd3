//! Integration tests that use real nodes and real sockets. They are all compiled into this one binary.
//!
//! A test that needs an outside program other than kcat is in a module named after its area; see `programs.rs`.
#![allow(clippy::disallowed_methods, reason = "tests run outside a node, and use the real clock, disk and network")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "tests print the reason for a skip or failure")]
#![allow(clippy::unwrap_used, clippy::missing_assert_message, reason = "a failed test reports its line")]

mod accidents;
mod admin;
mod admin_api;
mod allocations;
mod apply;
mod bench;
mod clients;
mod cluster;
mod command_line;
mod console;
mod controller;
mod controllers;
mod dev;
mod docs;
mod dry_runs;
mod explain;
mod feed;
mod harness;
mod health;
mod history_queries;
mod history_store;
mod kafka_api;
mod kafka_tools;
mod lab;
mod mounts;
mod partition_commands;
mod process;
mod programs;
mod qualify;
mod quorum;
mod record_commands;
mod remote_commands;
mod replication;
mod runner;
mod schemas;
mod security;
mod server;
mod storage;
mod supervision;
mod topic_commands;
mod units;
mod wire_filler;
mod wire_frames;
mod wire_language;

#[path = "../sim/world/mod.rs"]
#[allow(dead_code, reason = "only the simulator uses the entire module")]
mod world;
