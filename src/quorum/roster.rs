//! The controllers of a cluster, as nodes tell each other and keep them.

use bytes::Bytes;

use super::types::Member;
use crate::base::ids::{ClusterIdentity, DirectoryId, NodeId, Uuid};
use crate::base::limits::FOUNDERS_MAX;
use crate::rpc::controller as proto;

/// A cluster that is being founded, or was: its id and its controllers. The first of them is the founder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roster {
    pub cluster: ClusterIdentity,
    pub controllers: Vec<Member>,
}

impl Roster {
    /// The controller that lives in this directory.
    pub fn in_directory(&self, directory: DirectoryId) -> Option<&Member> {
        self.controllers.iter().find(|member| member.directory == directory)
    }

    /// How many founders come before this directory when Raft is to be founded.
    pub fn turn_of(&self, directory: DirectoryId) -> usize {
        self.controllers.iter().take_while(|member| member.directory != directory).count()
    }

    /// Reads the controllers of a cluster from a message; nothing if that makes no sense.
    pub(super) fn read(cluster: &Bytes, members: &[proto::Member]) -> Option<Self> {
        let cluster = ClusterIdentity::decode(cluster)?;
        let controllers = members.iter().map(Member::read).collect::<Option<Vec<_>>>()?;
        (1..=FOUNDERS_MAX).contains(&controllers.len()).then_some(Self { cluster, controllers })
    }

    /// With another address for the controller that lives in this directory.
    pub fn at(mut self, directory: DirectoryId, address: &str) -> Self {
        for member in self.controllers.iter_mut().filter(|member| member.directory == directory) {
            address.clone_into(&mut member.address);
        }
        self
    }

    /// With the addresses that these members have now.
    pub fn with_addresses_of(self, members: &[Member]) -> Self {
        members.iter().fold(self, |roster, member| roster.at(member.directory, &member.address))
    }
}

impl Member {
    pub fn to_message(&self) -> proto::Member {
        proto::Member { node_id: self.node.0, directory_id: id(self.directory.0), address: self.address.clone() }
    }

    pub fn read(message: &proto::Member) -> Option<Self> {
        let directory = directory(&message.directory_id)?;
        Some(Self { node: NodeId(message.node_id), directory, address: message.address.clone() })
    }
}

pub(super) fn id(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

pub(super) fn directory(bytes: &Bytes) -> Option<DirectoryId> {
    uuid(bytes).map(DirectoryId)
}

fn uuid(bytes: &Bytes) -> Option<Uuid> {
    bytes.as_ref().try_into().ok().map(Uuid)
}
