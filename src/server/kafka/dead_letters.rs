//! Applies this node's ACLs and quotas to dead letters, as if the client that chose their topic had produced them.

use std::time::Duration;

use super::audit::DeadLetterCreation;
use super::quotas::ClientQuotas;
use crate::base::ledger::Owner;
use crate::broker::{DeadLetterPolicy, PendingCreation};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::quotas::QuotaKind;
use crate::security::delegation::{Authority, Delegation};
use crate::server::security::NodeSecurity;

pub(super) struct DeadLetterRules {
    pub security: NodeSecurity,
    pub quotas: ClientQuotas,
}

impl DeadLetterRules {
    /// Returns whether `writer` has the permission, whether ACLs are enforced or only audited.
    fn is_granted(&self, image: &Image, writer: &Delegation, operation: Operation, topic: &str) -> bool {
        let Delegation { authority, address, principal, .. } = writer;
        match authority {
            Authority::Operator => return true,
            Authority::OpenPort if !self.security.is_admin_locked() => return true,
            Authority::OpenPort | Authority::Acls => {}
        }

        let authorizer = self.security.authorizer.for_client(principal, false);
        let allows = |kind, name| authorizer.explain(image, principal, *address, operation, kind, name).is_allowed();
        allows(ResourceType::Topic, topic)
            || (operation == Operation::Create && allows(ResourceType::Cluster, CLUSTER_NAME))
    }
}

impl DeadLetterPolicy for DeadLetterRules {
    fn is_current(&self, image: &Image) -> bool {
        image.security_stage() <= self.security.applied_stage() && !self.security.is_rolled_back(image)
    }

    fn decode(&self, image: &Image, group: &str, record: Option<&str>) -> Delegation {
        Delegation::decode(record, group, image.security_stage(), self.security.delegation_secret().as_deref())
    }

    fn allows(&self, image: &Image, writer: &Delegation, operation: Operation, topic: &str) -> bool {
        !self.security.authorizer.is_enforced() || self.is_granted(image, writer, operation, topic)
    }

    fn authorize(&self, image: &Image, writer: &Delegation, operation: Operation, topic: &str) -> bool {
        if self.is_granted(image, writer, operation, topic) {
            return true;
        }

        // During an audit the denial is only reported, so that `dohle acl missing` lists it before it takes effect.
        let authorizer = &self.security.authorizer;
        let is_enforced = authorizer.is_enforced();
        authorizer.report_denial(&writer.principal, writer.address, operation, ResourceType::Topic, topic, is_enforced);
        !is_enforced
    }

    fn owner(&self, writer: &Delegation) -> Owner {
        if writer.authority == Authority::Operator {
            return Owner::CLUSTER;
        }
        self.security.authorizer.owner(&writer.principal)
    }

    fn begin_creation(&self, writer: &Delegation, group: &str, topic: &str) -> Option<Box<dyn PendingCreation>> {
        let creation = DeadLetterCreation::begin(&self.security.audit, writer, group, topic)?;
        Some(Box::new(creation))
    }

    fn charge(&self, writer: &Delegation, group: &str, kind: QuotaKind, amount: usize) -> Duration {
        self.quotas.charge_delegated(kind, &writer.principal, group, amount)
    }
}
