//! gRPC connections between nodes, which share a single peer port.
//!
//! The first byte of a connection selects its [`Lane`], and HTTP/2 follows. That byte lets the acceptor move the socket
//! to the right runtime before parsing anything, and send a readable error to a Kafka client or browser that connects
//! by mistake.

mod channel;
mod lane;
mod probe;
mod serve;

pub use channel::PeerError;
pub(crate) use channel::{Peer, channel_over};
pub use lane::Lane;
pub use probe::LivenessResult;
pub(crate) use probe::Prober;
pub(crate) use serve::{Incoming, ServerConnection};
