//! Prepares and appends the batches of Produce requests.

pub(crate) mod append;
pub(crate) mod growth;
pub(crate) mod schema_validation;
pub(crate) mod sequence_gaps;
pub(crate) mod verification;
