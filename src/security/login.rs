//! Records where a client's name came from, and decides whether its login is still valid.
//!
//! A name alone proves little. An identity provider may have an account called `admin`, and anyone can create that user
//! while a cluster is open. A `Login` therefore keeps its issuer, and three rules follow:
//!
//! 1. Only the credential that a secured cluster stores for `admin` makes a client the built-in administrator.
//! 2. A name from outside the cluster must fit in an ACL. It must not be reserved, unless `super.users` lists it.
//! 3. A login ends when its credential changes or is deleted, when the cluster stops being open, and when it is locked.

use super::Principal;
use super::authorizer::Policy;
use crate::metadata::Image;
use crate::metadata::acls::WILDCARD;
use crate::metadata::limits::MAX_SECURITY_NAME_BYTES;
use crate::metadata::security::{ADMIN_USER, ANONYMOUS_USER, LOCAL_OPERATOR, SecurityStage};
use crate::metadata::users::{ScramCredential, ScramMechanism, Users};

/// An authenticated principal, with the evidence on which it was accepted.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    principal: Principal,
    issuer: Issuer,
    /// The cluster's security stage at the time of the login.
    stage: SecurityStage,
}

/// The authority that vouches for a name.
#[derive(Clone, Debug)]
enum Issuer {
    /// The cluster's own users. Each new password gives another credential, so it serves as its own generation.
    Cluster(ScramMechanism, ScramCredential),
    /// An identity provider, a certificate authority, or the list of users in a listener's JAAS configuration.
    External,
}

/// The reason why the name in a token, a certificate or a JAAS configuration cannot log in.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum UnusableName {
    /// Dohle gives the name a meaning of its own.
    #[error("the name {0} is reserved, and super.users does not list it")]
    Reserved(Principal),
    /// No ACL could deny this client what `User:*` may do.
    #[error("the principal has more than the {MAX_SECURITY_NAME_BYTES} bytes that an ACL can name")]
    TooLong,
}

/// The reason why a login is no longer valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Revocation {
    #[error("the cluster was secured after the login")]
    ClusterSecured,
    #[error("the user's password was changed")]
    PasswordChanged,
    #[error("the user's credential was deleted")]
    CredentialDeleted,
}

impl Login {
    /// Returns the login of a client that knows the password of one of the cluster's users, or `None` if the user has
    /// no such credential. `image` must be the one against which the password was checked. A later image could have
    /// another password, which would then keep the session alive.
    pub fn with_password(image: &Image, user: &str, mechanism: ScramMechanism) -> Option<Self> {
        let credential = image.users().credential(user, mechanism)?;
        let issuer = Issuer::Cluster(mechanism, credential.clone());
        Some(Self { principal: Principal::user(user), issuer, stage: image.security_stage() })
    }

    /// Returns the login for a name that was issued outside the cluster. `configured` has the node's own `super.users`.
    pub fn external(principal: Principal, stage: SecurityStage, configured: &Policy) -> Result<Self, UnusableName> {
        if principal.as_str().len() > MAX_SECURITY_NAME_BYTES {
            return Err(UnusableName::TooLong);
        }
        let is_reserved = match principal.name() {
            ANONYMOUS_USER | LOCAL_OPERATOR | WILDCARD => true,
            // An open cluster has no built-in administrator, so the name is an ordinary one there, as in Kafka.
            ADMIN_USER => stage >= SecurityStage::Audit,
            _ => false,
        };
        if is_reserved && !configured.super_users.contains(principal.as_str()) {
            return Err(UnusableName::Reserved(principal));
        }
        Ok(Self { principal, issuer: Issuer::External, stage })
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn is_built_in_admin(&self) -> bool {
        let has_password = matches!(self.issuer, Issuer::Cluster(..));
        has_password && self.stage >= SecurityStage::Audit && self.principal.name() == ADMIN_USER
    }

    /// Fails if the login is not valid in a cluster that has these users and this security stage.
    pub fn check(&self, users: &Users, stage: SecurityStage) -> Result<(), Revocation> {
        // Until `Audit`, anyone can create users. Until `Locked`, a client can start requests that the ACLs do not
        // allow, and keep them waiting.
        let has_crossed = |boundary| self.stage < boundary && stage >= boundary;
        if has_crossed(SecurityStage::Audit) || has_crossed(SecurityStage::Locked) {
            return Err(Revocation::ClusterSecured);
        }
        let Issuer::Cluster(mechanism, used) = &self.issuer else { return Ok(()) };
        match users.credential(self.principal.name(), *mechanism) {
            Some(current) if current == used => Ok(()),
            Some(_) => Err(Revocation::PasswordChanged),
            None => Err(Revocation::CredentialDeleted),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ScramMechanism::{Sha256, Sha512};
    use SecurityStage::{Audit, Locked, Open, PeerTlsRequired};

    fn credential(password: u8) -> ScramCredential {
        ScramCredential { salt: vec![1], iterations: 4096, stored_key: vec![password], server_key: vec![password] }
    }

    fn admin_with_password(stage: SecurityStage) -> Login {
        Login { principal: Principal::user(ADMIN_USER), issuer: Issuer::Cluster(Sha256, credential(1)), stage }
    }

    #[test]
    fn reserved_names_from_outside_need_an_entry_in_super_users() {
        let accepted = |stage, listed: &str| {
            let policy = Policy { super_users: [listed.to_owned()].into(), allow_if_no_acl: false };
            let names = ["alice", ADMIN_USER, LOCAL_OPERATOR, ANONYMOUS_USER];
            names.map(|name| Login::external(Principal::user(name), stage, &policy).is_ok())
        };
        assert_eq!(accepted(Open, "User:root"), [true, true, false, false]);
        assert_eq!(accepted(Audit, "User:root"), [true, false, false, false]);
        assert_eq!(accepted(Locked, "User:admin"), [true, true, false, false]);
    }

    #[test]
    fn only_the_password_of_a_secured_cluster_makes_the_built_in_admin() {
        assert!(admin_with_password(Audit).is_built_in_admin());
        assert!(!admin_with_password(PeerTlsRequired).is_built_in_admin());
        assert!(!Login { issuer: Issuer::External, ..admin_with_password(Locked) }.is_built_in_admin());
    }

    #[test]
    fn login_ends_with_the_credential_that_it_used() {
        let check = |mechanism, password| {
            let users = Users::from_iter([(ADMIN_USER, mechanism, credential(password))]);
            admin_with_password(Locked).check(&users, Locked)
        };
        assert_eq!(check(Sha256, 1), Ok(()));
        assert_eq!(check(Sha256, 2), Err(Revocation::PasswordChanged));
        assert_eq!(check(Sha512, 1), Err(Revocation::CredentialDeleted));
    }

    #[test]
    fn login_from_the_audit_ends_at_the_lock() {
        let login = Login::external(Principal::user("alice"), Audit, &Policy::default()).unwrap();
        assert_eq!(login.check(&Users::default(), SecurityStage::ClientTlsRequired), Ok(()));
        assert_eq!(login.check(&Users::default(), Locked), Err(Revocation::ClusterSecured));
    }

    #[test]
    fn login_from_the_open_cluster_ends_at_the_audit() {
        let login = Login::external(Principal::user("alice"), Open, &Policy::default()).unwrap();
        assert_eq!(login.check(&Users::default(), PeerTlsRequired), Ok(()));
        assert_eq!(login.check(&Users::default(), Audit), Err(Revocation::ClusterSecured));
    }
}
