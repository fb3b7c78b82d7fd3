//! Records the client for whom a broker acts after the client's request has ended, as when it writes dead letters.
//!
//! The broker authorizes each such action as that client, with the ACLs that apply at the time of the action.

use std::net::{IpAddr, Ipv4Addr};

use super::Principal;
use crate::metadata::security::SecurityStage;

/// The client on whose behalf a broker acts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Delegation {
    /// The security stage that the node had applied when it served the client.
    pub stage: SecurityStage,
    pub authority: Authority,
    /// The address of the client's request, because an ACL can apply to a single host.
    pub address: IpAddr,
    pub principal: Principal,
}

/// The source of a client's permissions. Its name is not enough, because anyone can be `admin` in an open cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Authority {
    /// The ACLs and `super.users` decide.
    Acls,
    /// The client was the built-in administrator or had `admin.token`, so it may do everything.
    Operator,
    /// The client used an admin port that needed no credentials. It may do everything until that port is locked,
    /// which a node's own settings can do at any security stage.
    OpenPort,
}

impl Authority {
    const VALUES: [Self; 3] = [Self::Acls, Self::Operator, Self::OpenPort];

    fn name(self) -> &'static str {
        match self {
            Self::Acls => "acls",
            Self::Operator => "operator",
            Self::OpenPort => "open-port",
        }
    }
}

impl Delegation {
    /// Returns the form that the metadata stores. The name is quoted, so that trimming the text cannot change it.
    /// The stage must come first, because the controller checks it.
    pub fn encode(&self) -> String {
        format!("{} {} {} \"{}\"", self.stage, self.authority.name(), self.address, self.principal.name())
    }

    /// Parses the result of [`Self::encode`] in a cluster that has reached the stage `current`.
    ///
    /// A missing or malformed record grants no more than anyone may do. Neither does a record from before the stage
    /// `Audit` once the cluster has reached it, because until then anyone could claim to be any user.
    pub fn decode(text: Option<&str>, current: SecurityStage) -> Self {
        let is_trusted = |it: &Self| it.stage >= SecurityStage::Audit || current < SecurityStage::Audit;
        text.and_then(Self::parse).filter(is_trusted).unwrap_or_else(|| Self {
            stage: current,
            authority: Authority::Acls,
            address: Ipv4Addr::UNSPECIFIED.into(),
            principal: Principal::anonymous(),
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (stage, rest) = text.split_once(' ')?;
        let (authority, rest) = rest.split_once(' ')?;
        let (address, quoted) = rest.split_once(' ')?;
        Some(Self {
            stage: SecurityStage::from_name(stage)?,
            authority: Authority::VALUES.into_iter().find(|known| known.name() == authority)?,
            address: address.parse().ok()?,
            principal: Principal::user(quoted.strip_prefix('"')?.strip_suffix('"')?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_encoding() {
        for (authority, name) in Authority::VALUES.into_iter().zip(["alice", "CN=A \"B\", O=C", "admin "]) {
            let stage = SecurityStage::Locked;
            let delegation =
                Delegation { stage, authority, address: "::1".parse().unwrap(), principal: Principal::user(name) };
            assert_eq!(Delegation::decode(Some(delegation.encode().trim()), stage), delegation);
        }
    }

    #[test]
    fn a_record_from_before_the_audit_is_anonymous_afterwards() {
        use SecurityStage::{Audit, Locked, Open, PeerTlsRequired};
        for (recorded, current, is_trusted) in [
            (Open, PeerTlsRequired, true),
            (PeerTlsRequired, Audit, false),
            (Open, Locked, false),
            (Audit, Locked, true),
        ] {
            let decoded = Delegation::decode(Some(&format!("{recorded} operator ::1 \"admin\"")), current);
            assert_eq!(decoded.authority == Authority::Operator, is_trusted, "{recorded} at {current}");
            assert_eq!(decoded.principal == Principal::anonymous(), !is_trusted, "{recorded} at {current}");
        }
    }

    #[test]
    fn missing_or_malformed_record_is_anonymous() {
        for text in [None, Some(""), Some("open root ::1 \"admin\""), Some("open operator ::1 admin")] {
            let Delegation { authority, principal, .. } = Delegation::decode(text, SecurityStage::Open);
            assert_eq!((authority, principal), (Authority::Acls, Principal::anonymous()));
        }
    }
}
