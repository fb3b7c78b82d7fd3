//! Code shared by the tests of both coordinators.

pub mod fixtures;
