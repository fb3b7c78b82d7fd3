//! Tests of the replica state machines: a script for each rule, and a randomized test of the whole protocol.

mod eviction;
mod protocol;
mod script;
mod skipped_sequences;
