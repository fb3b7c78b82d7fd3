//! gRPC connections between nodes, which share a single peer port.
//!
//! The first byte of a connection selects its [`Lane`], and HTTP/2 follows. That byte lets the acceptor move the socket
//! to the right runtime before parsing anything, and send a readable error to a Kafka client or browser that connects
//! by mistake. Nodes that have a secret file first set up TLS (`peer_tls.rs`), and send that byte inside it.

mod channel;
mod handshakes;
mod lane;
pub(crate) mod limits;
mod peer_tls;
mod probe;
mod serve;

pub use channel::PeerError;
pub(crate) use channel::{Dialer, Peer, channel_over};
pub(crate) use handshakes::Handshakes;
pub use lane::Lane;
pub use peer_tls::PeerTls;
pub(crate) use peer_tls::{Failure as PeerFailure, Greeting};
pub use probe::LivenessResult;
pub(crate) use probe::Prober;
pub(crate) use serve::Incoming;
