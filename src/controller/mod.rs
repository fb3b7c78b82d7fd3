//! The controller's core: who may join, who leads, what topics there are. It judges one command against the metadata
//! image and answers with facts.
//!
//! ```text
//!   command ─► decide(&image, env) ─► facts ──Raft──► every image
//!                                └──► reply, once the facts are committed
//! ```
//!
//! The service that runs it (`quorum`) decides on a draft: the committed image with the facts of this batch applied, so
//! that every decision sees the one before. Nothing here reads a clock, draws random numbers or does IO: the time and a
//! seed come with [`Env`].
//!
//! Rules named R7 to R12, as everywhere in this program:
//! - R7: nothing is committed while the ISR is below the effective min ISR, min(`min.insync.replicas`, replicas);
//! - R8, R10: a leader changes its ISR by compare-and-set on both epochs, and a member joins by its broker epoch;
//! - R11: a smaller or larger ISR leaves the leader epoch alone; another leader does not;
//! - R12: a fenced node leaves every ISR, into the ELR where the ISR falls below min ISR; the next leader is the first
//!   able replica of the ISR, else of the ELR, else there is none until the replicas' logs have been compared.
//!   A replica that is offline leaves both, since it is not known what is left of it.
//!
//! Reading order: refusals and drafts, elections (the heart), then one noun after the other; `liveness` decides by
//! evidence and time when a node is to be fenced; `codec` is how brokers ask.
//!
//! Absent on purpose: authorization (`server`), and what configuration keys exist (`config`, through [`Env`]).

mod draft;
mod env;
mod refusal;

mod elections;
mod isr;
mod rebalance;
mod recovery;

mod founding;
mod nodes;
mod offline;

mod configs;
mod features;
mod moves;
mod partitions;
mod placement;
mod producer_ids;
mod reassignments;
mod strays;
mod topics;
mod upgrades;

pub mod liveness;

pub mod codec;

#[cfg(test)]
mod tests;

pub use configs::{AlterConfigs, AlteredConfig, ConfigAlteration, ConfigOperation, ConfigTarget};
pub use elections::{ElectLeaders, ElectionKind};
pub use env::{ConfigValues, ControllerLevel, Defaults, Env};
pub use features::{FeatureUpdate, UpdateFeatures};
pub use founding::CreateCluster;
pub use isr::{AlterPartition, AlterPartitions, AlteredPartition, IsrMember};
pub use moves::{plan, plan_with_sizes, replicate};
pub use nodes::{Fence, Register, ReportFull, Unfence};
pub use offline::TakeOffline;
pub use partitions::{CreatePartitions, GrownTopic, MorePartitions};
pub use producer_ids::ProducerIdBlock;
pub use reassignments::{AlterReassignments, Reassignment};
pub use rebalance::imbalanced;
pub use recovery::awaited_brokers;
pub use refusal::{PartitionOutcome, Refusal, Refused};
pub use strays::AdoptStrays;
pub use topics::{CreateTopics, CreatedTopic, DeleteTopics, DeletedTopic, NewTopic, TopicName, TopicShape};
pub use upgrades::understood;

use std::sync::Arc;

use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, NodeId, TopicId};
use crate::base::machine::{Decision, Machine};
use crate::metadata::reports::{LogEnds, Strays};
use crate::metadata::{Fact, Image};
use draft::Draft;

/// What can be asked of the controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// The first command of all: creates the cluster.
    CreateCluster(CreateCluster),
    /// The first command of each new active controller.
    Activate {
        node: NodeId,
    },

    /// A data directory without a node id asks for one; if it asks again, it gets the same one.
    AllocateNodeId {
        directory: DirectoryId,
    },
    /// A controller has brought an id of its own. If it is no broker it never registers, and nobody else must get that.
    ReserveNodeId {
        node: NodeId,
        directory: DirectoryId,
    },
    Register(Register),
    Unfence(Unfence),
    Fence(Fence),
    /// A node wants to stop (controlled shutdown): others take over what they can lead, then it may go.
    ShutDown {
        node: NodeId,
        epoch: BrokerEpoch,
    },
    Drain {
        node: NodeId,
        draining: bool,
    },
    Remove {
        node: NodeId,
    },
    TakeOffline(TakeOffline),
    ReportFull(ReportFull),
    /// How large the disks of a node's log dirs are together.
    ReportDiskSize {
        node: NodeId,
        epoch: BrokerEpoch,
        bytes: u64,
    },

    /// Replaces the log ends that a node has reported for leaderless partitions.
    ReportLogEnds {
        node: NodeId,
        epoch: BrokerEpoch,
        log_ends: Arc<LogEnds>,
    },
    /// Replaces a node's list of stray replicas.
    ReportStrays {
        node: NodeId,
        epoch: BrokerEpoch,
        strays: Arc<Strays>,
    },
    AdoptStrays(AdoptStrays),
    PurgeStrays {
        topic: TopicId,
    },
    CreateTopics(CreateTopics),
    DeleteTopics(DeleteTopics),
    CreatePartitions(CreatePartitions),
    AlterPartitions(AlterPartitions),
    ElectLeaders(ElectLeaders),
    AlterReassignments(AlterReassignments),

    AlterConfigs(AlterConfigs),
    UpdateFeatures(UpdateFeatures),
    AllocateProducerIds {
        node: NodeId,
        epoch: BrokerEpoch,
    },
}

/// The answer to a command that was not refused as a whole; one variant for each kind of command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Done; there is nothing to return.
    Done,
    NodeId(NodeId),
    Registered {
        epoch: BrokerEpoch,
    },
    /// Whether the node may lead now; not before it has caught up with its own registration.
    Unfenced(bool),
    /// How many partitions the node still leads because no other replica can: they are offline while it is away.
    ShuttingDown {
        still_leads: usize,
    },
    CreatedTopics(Vec<CreatedTopic>),
    DeletedTopics(Vec<DeletedTopic>),
    GrownTopics(Vec<GrownTopic>),
    AlteredPartitions(Vec<AlteredPartition>),
    /// To `ElectLeaders` and `AlterReassignments`.
    PartitionOutcomes(Vec<PartitionOutcome>),
    AlteredConfigs(Vec<AlteredConfig>),
    ProducerIds(ProducerIdBlock),
}

impl Machine for Image {
    type Request = Command;
    type Env<'a> = Env<'a>;
    type Fact = Fact;
    type Reply = Result<Reply, Refused>;
    type Position = MetadataIndex;

    fn decide(&self, request: &Command, env: &Env<'_>) -> Decision<Fact, Result<Reply, Refused>> {
        decide(self, request, env)
    }

    fn apply(&mut self, at: MetadataIndex, fact: &Fact) {
        Self::apply(self, at, fact);
    }
}

/// Judges one command. A command that is refused as a whole changes nothing.
pub fn decide(image: &Image, command: &Command, env: &Env<'_>) -> Decision<Fact, Result<Reply, Refused>> {
    let mut draft = Draft::new(image, env);
    match judge(&mut draft, command) {
        Ok(reply) => Decision { facts: draft.into_facts(), reply: Ok(reply) },
        Err(refused) => Decision { facts: Vec::new(), reply: Err(refused) },
    }
}

fn judge(draft: &mut Draft<'_>, command: &Command) -> Result<Reply, Refused> {
    if let Command::CreateCluster(request) = command {
        return founding::found(draft, request).map(|()| Reply::Done);
    }
    if draft.image().cluster().id.is_none() {
        return Err(Refusal::NotController.because("no cluster has been founded here"));
    }
    match command {
        Command::CreateCluster(_) => unreachable!("answered above"),
        Command::Activate { node } => {
            founding::activate(draft, *node);
            Ok(Reply::Done)
        }
        Command::AllocateNodeId { directory } => Ok(Reply::NodeId(nodes::allocate_id(draft, *directory))),
        Command::ReserveNodeId { node, directory } => {
            nodes::reserve_id(draft, *node, *directory);
            Ok(Reply::Done)
        }
        Command::Register(request) => nodes::register(draft, request).map(|epoch| Reply::Registered { epoch }),
        Command::Unfence(request) => nodes::unfence(draft, request).map(Reply::Unfenced),
        Command::Fence(request) => nodes::fence(draft, request).map(|()| Reply::Done),
        Command::ShutDown { node, epoch } => {
            nodes::shut_down(draft, *node, *epoch).map(|still_leads| Reply::ShuttingDown { still_leads })
        }
        Command::Drain { node, draining } => nodes::drain(draft, *node, *draining).map(|()| Reply::Done),
        Command::Remove { node } => nodes::remove(draft, *node).map(|()| Reply::Done),
        Command::TakeOffline(request) => offline::take_offline(draft, request).map(|()| Reply::Done),
        Command::ReportFull(request) => nodes::report_full(draft, request).map(|()| Reply::Done),
        Command::ReportDiskSize { node, epoch, bytes } => {
            nodes::report_disk_size(draft, *node, *epoch, *bytes).map(|()| Reply::Done)
        }
        Command::ReportLogEnds { node, epoch, log_ends } => {
            elections::report_log_ends(draft, *node, *epoch, log_ends).map(|()| Reply::Done)
        }
        Command::ReportStrays { node, epoch, strays } => {
            strays::report(draft, *node, *epoch, strays).map(|()| Reply::Done)
        }
        Command::AdoptStrays(request) => strays::adopt(draft, request).map(|()| Reply::Done),
        Command::PurgeStrays { topic } => strays::purge(draft, *topic).map(|()| Reply::Done),
        Command::CreateTopics(request) => topics::create(draft, request).map(Reply::CreatedTopics),
        Command::DeleteTopics(request) => Ok(Reply::DeletedTopics(topics::delete(draft, request))),
        Command::CreatePartitions(request) => partitions::create(draft, request).map(Reply::GrownTopics),
        Command::AlterPartitions(request) => isr::alter(draft, request).map(Reply::AlteredPartitions),
        Command::ElectLeaders(request) => Ok(Reply::PartitionOutcomes(elections::elect(draft, request))),
        Command::AlterReassignments(request) => Ok(Reply::PartitionOutcomes(reassignments::alter(draft, request))),
        Command::AlterConfigs(request) => Ok(Reply::AlteredConfigs(configs::alter(draft, request))),
        Command::UpdateFeatures(request) => features::update(draft, request).map(|()| Reply::Done),
        Command::AllocateProducerIds { node, epoch } => {
            producer_ids::allocate(draft, *node, *epoch).map(Reply::ProducerIds)
        }
    }
}
