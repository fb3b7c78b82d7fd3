//! Tests of the replica state machines: a script for each rule, and a randomized test of the whole protocol.

mod crowd;
mod protocol;
mod script;
