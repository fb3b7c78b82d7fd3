//! Tests that a connection's cached authorization decisions change when the ACLs change or the cluster is secured.

use Operation::{AlterConfigs, Read, Write};

use super::*;
use crate::base::ids::MetadataIndex;
use crate::metadata::MetadataRecord;
use crate::metadata::acls::{Acl, Effect, PatternType};
use crate::security::authorizer::Policy;

const ORDERS: Resource<'static> = Resource::Topic("orders");

struct TestClient {
    access: ClientAccess,
    stages: watch::Sender<SecurityStage>,
    images: watch::Sender<Arc<Image>>,
}

impl TestClient {
    fn new(stage: SecurityStage) -> Self {
        let (stages, images) = (watch::Sender::new(stage), watch::Sender::new(Arc::default()));
        let authorizer = NodeAuthorizer::with_policy(false, Policy::default(), stages.subscribe());
        let access = ClientAccess::new(authorizer, images.subscribe(), Principal::user("alice"), [10, 0, 0, 1].into());
        Self { access, stages, images }
    }

    fn apply(&self, record: &MetadataRecord) {
        self.images.send_modify(|image| Arc::make_mut(image).apply(MetadataIndex(1), record));
    }
}

fn write_orders() -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: "orders".into(),
        principal: "User:alice".into(),
        host: "*".into(),
        operation: Write,
        effect: Effect::Allow,
    }
}

#[test]
fn acl_changes_apply_to_the_next_check() {
    let client = TestClient::new(SecurityStage::Locked);
    let writes = || [client.access.check(Write, ORDERS), client.access.can_write_any_topic()];
    assert_eq!(writes(), [false; 2]);
    let before = client.access.version();
    client.apply(&MetadataRecord::AclCreated { acl: write_orders() });
    assert_eq!([writes(), writes()], [[true; 2]; 2]);
    assert!(client.access.version() != before, "the version should change with the ACLs");
    assert_eq!([client.access.check(Read, ORDERS), client.access.check(Write, Resource::Group("orders"))], [false; 2]);
    client.apply(&MetadataRecord::AclDeleted { acl: write_orders() });
    assert_eq!(writes(), [false; 2]);
}

#[test]
fn open_connections_follow_the_stage() {
    let TestClient { access, stages, .. } = TestClient::new(SecurityStage::Open);
    let checks = || {
        access.refresh();
        let cluster = Resource::Cluster;
        let strict = [access.check(AlterConfigs, cluster), access.check_strictly(Operation::Alter, cluster)];
        ([access.check(Read, ORDERS), access.allows(Read, ORDERS)], strict, access.is_granted(Read, ORDERS))
    };
    assert_eq!((checks(), access.authorizer.missing().len()), (([true; 2], [true; 2], true), 0));
    stages.send_replace(SecurityStage::Audit);
    assert_eq!((checks(), access.authorizer.missing().len()), (([true; 2], [false; 2], false), 3));
    stages.send_replace(SecurityStage::Locked);
    assert_eq!(checks(), ([false; 2], [false; 2], false));
}

#[test]
fn filtering_reports_no_denials() {
    let TestClient { access, .. } = TestClient::new(SecurityStage::Locked);
    assert_eq!([access.allows(Read, ORDERS), access.is_granted(Read, ORDERS)], [false; 2]);
    assert_eq!(access.authorizer.missing(), []);
}

#[test]
fn cache_is_bounded() {
    let TestClient { access, .. } = TestClient::new(SecurityStage::Locked);
    for length in (1..500).chain([2 * MAX_DECISION_CACHE_BYTES]) {
        access.is_granted(Read, Resource::Group(&"g".repeat(length)));
        let bytes: usize = access.cache.borrow().by_name.keys().map(|name| name.len() + CACHE_ENTRY_BYTES).sum();
        assert!((1..=MAX_DECISION_CACHE_BYTES).contains(&bytes), "the cache holds {bytes} bytes");
    }
}
