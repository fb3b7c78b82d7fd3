//! Records the client for whom a broker acts after the client's request has ended, as when it writes dead letters.
//!
//! The broker authorizes each such action as that client, with the ACLs that apply at the time of the action.
//!
//! Anyone can forge a record while the peer port is open, so no record from that time may be trusted afterwards. A
//! cluster can be locked in two ways, and a record has a mark for each:
//!
//! - It names the security stage at which it was made. The controller accepts no stage beyond the current one.
//! - If the nodes' own settings lock their ports, the stage stays the same. Such a node signs its records with the
//!   cluster secret, and trusts no others.

use std::net::{IpAddr, Ipv4Addr};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::Principal;
use super::secret::ClusterSecret;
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
    /// Returns the form that the metadata stores for `group`. A node whose ports are locked passes its `secret`.
    ///
    /// The name is quoted, so that trimming the text cannot change it. The stage must come first, because the
    /// controller checks it.
    pub fn encode(&self, group: &str, secret: Option<&ClusterSecret>) -> String {
        let text = format!("{} {} {} \"{}\"", self.stage, self.authority.name(), self.address, self.principal.name());
        match secret.filter(|_| self.stage < SecurityStage::Audit) {
            Some(secret) => format!("{text} {}", sign(secret, group, &text)),
            None => text,
        }
    }

    /// Parses the result of [`Self::encode`] in a cluster that has reached the stage `current`.
    ///
    /// A missing or malformed record grants no more than anyone may do. Neither does a record from the time when
    /// anyone could claim to be any user.
    pub fn decode(text: Option<&str>, group: &str, current: SecurityStage, secret: Option<&ClusterSecret>) -> Self {
        let is_trusted = |record: &Self| {
            if current >= SecurityStage::Audit {
                return record.stage >= SecurityStage::Audit;
            }
            let expected = record.encode(group, secret);
            let is_signed = verify_slices_are_equal(expected.as_bytes(), text.unwrap_or_default().as_bytes()).is_ok();
            record.stage < SecurityStage::Audit && (secret.is_none() || is_signed)
        };
        text.and_then(Self::parse).filter(is_trusted).unwrap_or_else(|| Self::anonymous(current))
    }

    /// Returns a client that has no more permissions than anyone has.
    pub fn anonymous(stage: SecurityStage) -> Self {
        Self {
            stage,
            authority: Authority::Acls,
            address: Ipv4Addr::UNSPECIFIED.into(),
            principal: Principal::anonymous(),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (stage, rest) = text.split_once(' ')?;
        let (authority, rest) = rest.split_once(' ')?;
        let (address, quoted) = rest.split_once(' ')?;
        let (name, _signature) = quoted.strip_prefix('"')?.rsplit_once('"')?;
        Some(Self {
            stage: SecurityStage::from_name(stage)?,
            authority: Authority::VALUES.into_iter().find(|known| known.name() == authority)?,
            address: address.parse().ok()?,
            principal: Principal::user(name),
        })
    }
}

/// Signs the record of a group. The key comes from the certificate authority's, which outlasts the routine rotation of
/// peer secrets and is replaced after a leak.
fn sign(secret: &ClusterSecret, group: &str, text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &secret.ca_key);
    let message = format!("dohle delegation {} {group} {text}", group.len());
    BASE64.encode(hmac::sign(&key, message.as_bytes()))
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
            assert_eq!(Delegation::decode(Some(delegation.encode("g", None).trim()), "g", stage, None), delegation);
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
            let decoded = Delegation::decode(Some(&format!("{recorded} operator ::1 \"admin\"")), "g", current, None);
            assert_eq!(decoded.authority == Authority::Operator, is_trusted, "{recorded} at {current}");
            assert_eq!(decoded.principal == Principal::anonymous(), !is_trusted, "{recorded} at {current}");
        }
    }

    #[test]
    fn a_node_that_its_settings_lock_trusts_only_what_the_cluster_has_signed() {
        let [secret, other] = [1, 2].map(|key| ClusterSecret {
            peer_secrets: Vec::new(),
            ca_certificate: Vec::new(),
            ca_key: vec![key],
            admin_password: String::new(),
        });
        let stage = SecurityStage::Open;
        let address = "::1".parse().unwrap();
        let record = Delegation { stage, authority: Authority::Acls, address, principal: Principal::user("a\" b") };
        let signed = record.encode("g", Some(&secret));
        assert_eq!(Delegation::decode(Some(&signed), "g", stage, Some(&secret)), record);
        assert_eq!(Delegation::decode(Some(&signed), "g", stage, None), record);

        for forged in [
            record.encode("g", None),
            record.encode("g", Some(&other)),
            record.encode("another group", Some(&secret)),
            signed.replace("acls", "operator"),
            "locked operator ::1 \"admin\"".to_owned(),
        ] {
            let decoded = Delegation::decode(Some(&forged), "g", stage, Some(&secret));
            assert_eq!((decoded.authority, decoded.principal), (Authority::Acls, Principal::anonymous()), "{forged}");
        }
    }

    #[test]
    fn missing_or_malformed_record_is_anonymous() {
        for text in [None, Some(""), Some("open root ::1 \"admin\""), Some("open operator ::1 admin")] {
            let Delegation { authority, principal, .. } = Delegation::decode(text, "g", SecurityStage::Open, None);
            assert_eq!((authority, principal), (Authority::Acls, Principal::anonymous()));
        }
    }
}
