//! The list of a cluster's controllers that nodes exchange during discovery and store on disk.

use bytes::Bytes;

use crate::base::ids::{ClusterIdentity, DirectoryId, NodeId, Uuid};
use crate::base::limits::MAX_INITIAL_VOTERS;
use crate::grpc::controller as proto;
use crate::quorum::raft::types::Member;

/// The identity and controllers of an existing or planned cluster. The first controller leads the bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roster {
    pub cluster: ClusterIdentity,
    pub controllers: Vec<Member>,
}

impl Roster {
    /// Returns the controller with the given directory id.
    pub(crate) fn by_directory(&self, directory: DirectoryId) -> Option<&Member> {
        self.controllers.iter().find(|member| member.directory == directory)
    }

    /// Returns the position of the voter with this directory id. Voters try to initialize a new cluster in this order.
    pub(crate) fn position_of(&self, directory: DirectoryId) -> usize {
        self.controllers.iter().take_while(|member| member.directory != directory).count()
    }

    /// Decodes a cluster's identity and controllers from the fields of a message. Returns `None` if they are invalid.
    pub(crate) fn from_message(cluster: &Bytes, members: &[proto::Member]) -> Option<Self> {
        let cluster = ClusterIdentity::decode(cluster)?;
        let controllers = members.iter().map(Member::from_message).collect::<Option<Vec<_>>>()?;
        (1..=MAX_INITIAL_VOTERS).contains(&controllers.len()).then_some(Self { cluster, controllers })
    }

    /// Replaces the address of the controller with the given directory id.
    pub(crate) fn with_address(mut self, directory: DirectoryId, address: &str) -> Self {
        for member in self.controllers.iter_mut().filter(|member| member.directory == directory) {
            address.clone_into(&mut member.address);
        }
        self
    }
}

impl Member {
    pub(crate) fn to_message(&self) -> proto::Member {
        proto::Member {
            node_id: self.node.0,
            directory_id: encode_uuid(self.directory.0),
            address: self.address.clone(),
        }
    }

    pub(crate) fn from_message(message: &proto::Member) -> Option<Self> {
        let directory = decode_directory(&message.directory_id)?;
        Some(Self { node: NodeId(message.node_id), directory, address: message.address.clone() })
    }
}

pub(crate) fn encode_uuid(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

pub(crate) fn decode_directory(bytes: &Bytes) -> Option<DirectoryId> {
    decode_uuid(bytes).map(DirectoryId)
}

fn decode_uuid(bytes: &Bytes) -> Option<Uuid> {
    bytes.as_ref().try_into().ok().map(Uuid)
}
