//! Tests of the built-in schema registry.

mod avro_oracle;
mod clients;
mod cluster;
mod commands;
mod logical_types;
mod validation;
