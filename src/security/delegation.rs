//! Records the client for whom a broker acts after the client's request has ended, as when it writes dead letters.
//!
//! The broker authorizes each such action as that client, with the ACLs that apply at the time of the action.

use std::net::{IpAddr, Ipv4Addr};

use super::Principal;

/// The client on whose behalf a broker acts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Delegation {
    pub authority: Authority,
    /// The address of the client's request, because an ACL can apply to a single host.
    pub address: IpAddr,
    pub principal: Principal,
}

/// The source of a client's permissions. Its name does not tell, because anyone can be `admin` in an open cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Authority {
    /// The ACLs and `super.users` decide.
    Acls,
    /// The client was the built-in administrator or had `admin.token`, so it may do everything.
    Operator,
    /// The client used an admin port that needed no credentials. It may do everything until that port is locked.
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
    pub fn encode(&self) -> String {
        format!("{} {} \"{}\"", self.authority.name(), self.address, self.principal.name())
    }

    /// Parses the result of [`Self::encode`]. A missing or malformed record grants no more than anyone may do.
    pub fn decode(text: Option<&str>) -> Self {
        text.and_then(Self::parse).unwrap_or_else(|| Self {
            authority: Authority::Acls,
            address: Ipv4Addr::UNSPECIFIED.into(),
            principal: Principal::anonymous(),
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (authority, rest) = text.split_once(' ')?;
        let (address, quoted) = rest.split_once(' ')?;
        Some(Self {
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
            let delegation =
                Delegation { authority, address: "::1".parse().unwrap(), principal: Principal::user(name) };
            assert_eq!(Delegation::decode(Some(delegation.encode().trim())), delegation);
        }
    }

    #[test]
    fn missing_or_malformed_record_is_anonymous() {
        for text in [None, Some(""), Some("root ::1 \"admin\""), Some("operator ::1 admin")] {
            let Delegation { authority, principal, .. } = Delegation::decode(text);
            assert_eq!((authority, principal), (Authority::Acls, Principal::anonymous()));
        }
    }
}
