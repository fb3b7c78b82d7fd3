//! Defines the inputs that the controller needs besides the metadata image, such as the time and a random seed.

use crate::base::clock::WallMillis;
use crate::metadata::record::FeatureLevel;
use std::collections::BTreeMap;

use crate::base::ids::{MetadataIndex, NodeId, RecoveryId};
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Node;

/// The inputs to a controller decision other than the command and the metadata image.
pub struct Env<'a> {
    /// The log index at which the records are expected to be appended. Epochs are derived from it, and stay unique and
    /// increasing even if the actual index is higher.
    pub index: MetadataIndex,
    /// The current wall-clock time. It only affects preferences, such as the choice among equally safe leaders.
    pub now: WallMillis,
    /// A random seed for generating topic ids, unique to this decision.
    pub seed: u128,
    pub defaults: Defaults,
    /// The id of the most recent metadata recovery.
    pub recovery: RecoveryId,
    /// The quorum members. Controller-only nodes do not register, so they are only listed here.
    pub controllers: &'a [ControllerLevel],
    /// Returns whether this controller is in contact with the node's registered incarnation, even if it is fenced.
    pub is_connected: &'a dyn Fn(&Node) -> bool,
    /// Validates the value of one configuration key.
    pub check_config: &'a dyn Fn(&ConfigScope, &str, &str) -> Result<(), String>,
    /// Validates the combination of all configuration values in a scope.
    pub check_combined: &'a dyn Fn(&ConfigScope, &ConfigValues<'_>) -> Result<(), String>,
    /// Returns the default value of a list-typed configuration key, or `None` for other keys.
    pub list_default: &'a dyn Fn(&ConfigScope, &str) -> Option<String>,
}

/// A controller and the highest feature level that it supports, if it has reported one.
pub type ControllerLevel = (NodeId, Option<FeatureLevel>);

/// All configuration values that are set in one scope, by key.
pub type ConfigValues<'a> = BTreeMap<&'a str, &'a str>;

/// The defaults for new topics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Defaults {
    /// `num.partitions`
    pub partitions: usize,
    /// `default.replication.factor`
    pub replication_factor: usize,
}
