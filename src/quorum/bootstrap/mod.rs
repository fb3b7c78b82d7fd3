//! Finds, joins, bootstraps or recovers a cluster.

pub(crate) mod controller_roster;
pub(crate) mod discovery;
pub(crate) mod join;
pub(crate) mod recovery;
pub(crate) mod seeds;
