//! What a decision needs besides the metadata it is made on.

use crate::base::clock::WallMillis;
use crate::metadata::record::FeatureLevel;
use std::collections::BTreeMap;

use crate::base::ids::{MetadataIndex, NodeId, RecoveryId};
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Node;

/// What a decision needs besides the image.
pub struct Env<'a> {
    /// The entry of the log that the facts are expected to become. Epochs are taken from it, and would still be unique
    /// and rising if the entry came later.
    pub index: MetadataIndex,
    /// When this is decided. Only preferences depend on it.
    pub now: WallMillis,
    /// A random seed for this decision only: topic ids are drawn from it.
    pub seed: u128,
    pub defaults: Defaults,
    /// The last recovery of the metadata.
    pub recovery: RecoveryId,
    /// The members of the quorum. Those that are no brokers are not registered, and known from here only.
    pub controllers: &'a [ControllerLevel],
    /// Whether this controller hears from the registered run of a node, also while it is fenced.
    pub hears: &'a dyn Fn(&Node) -> bool,
    /// Says what is wrong with a value of a key.
    pub check_config: &'a dyn Fn(&ConfigScope, &str, &str) -> Result<(), String>,
    /// Says what is wrong with all values of a scope together.
    pub check_together: &'a dyn Fn(&ConfigScope, &ConfigValues<'_>) -> Result<(), String>,
    /// The default of a key whose value is a list; `None` for other keys.
    pub list_default: &'a dyn Fn(&ConfigScope, &str) -> Option<String>,
}

/// A controller, and the highest feature level that it understands, if it has been heard.
pub type ControllerLevel = (NodeId, Option<FeatureLevel>);

/// Everything that is set for a scope, by key.
pub type ConfigValues<'a> = BTreeMap<&'a str, &'a str>;

/// What a topic gets that does not ask for anything else.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Defaults {
    /// `num.partitions`
    pub partitions: usize,
    /// `default.replication.factor`
    pub replication_factor: usize,
}
