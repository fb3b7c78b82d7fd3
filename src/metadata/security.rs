//! The cluster's security stage. `dohle cluster secure` turns on TLS, authentication and ACLs step by step, and the
//! stage records the step that it has reached.

use std::fmt;

use super::hash::{Digest, DigestKind};

/// The user that is created when a cluster is secured. It is a super user in [`SecurityStage::Audit`] and later stages.
pub const ADMIN_USER: &str = "admin";

/// The user name that the metadata log records for commands that were authenticated with a node's `admin.token` file.
pub(crate) const LOCAL_OPERATOR: &str = "local-operator";

/// The user name of clients that have not authenticated.
pub(crate) const ANONYMOUS_USER: &str = "ANONYMOUS";

/// A step in turning on TLS, authentication and ACL enforcement for a cluster. The stage only increases. The
/// discriminants are part of the metadata log format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
#[repr(u8)]
pub enum SecurityStage {
    /// No security is enforced cluster-wide. Each node applies only the security settings in its own configuration.
    #[default]
    Open = 0,
    /// Nodes connect to each other with TLS, but still accept plaintext.
    PeerTlsOffered = 1,
    /// The peer port accepts only TLS.
    PeerTlsRequired = 2,
    /// The admin port requires a login. Clients may use SASL_SSL or plaintext, and ACL denials are only logged.
    Audit = 3,
    /// Clients must use SASL_SSL. ACL denials are still only logged.
    ClientTlsRequired = 4,
    /// ACLs are enforced.
    Locked = 5,
}

impl SecurityStage {
    /// All stages, in ascending order.
    pub const VALUES: &[Self] =
        &[Self::Open, Self::PeerTlsOffered, Self::PeerTlsRequired, Self::Audit, Self::ClientTlsRequired, Self::Locked];

    pub fn code(self) -> u32 {
        self as u32
    }

    pub fn from_code(code: u32) -> Option<Self> {
        Self::VALUES.iter().copied().find(|stage| stage.code() == code)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::PeerTlsOffered => "peer-tls-offered",
            Self::PeerTlsRequired => "peer-tls-required",
            Self::Audit => "audit",
            Self::ClientTlsRequired => "client-tls-required",
            Self::Locked => "locked",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::VALUES.iter().copied().find(|stage| stage.name() == name)
    }

    /// Mixes the security stage into `digest`.
    pub(super) fn digest(self, digest: Digest) -> Digest {
        digest.word(DigestKind::SecurityStage as u64).word(self as u64)
    }
}

impl fmt::Display for SecurityStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Identifies the metadata that authorization depends on: the ACLs and the security stage.
///
/// A version is a hash, not a counter, so versions can be compared only for equality. Images with the same version
/// lead to the same decisions, however they were reached, which also holds after a disaster recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AclVersion(pub u64);
