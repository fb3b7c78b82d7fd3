//! Shared code of the APIs that describe and alter configurations.

pub(crate) mod loggers;
pub(crate) mod lookup;
pub(crate) mod tls_stores;
