//! Validates the settings of a mirror, and surveys its source before the mirror is created or gets a new login.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use tonic::Status;

use crate::admin::findings::ClusterState;
use crate::admin::handle::JoinedNode;
use crate::admin::mirror_status::add_known;
use crate::base::World;
use crate::base::quote::excerpt;
use crate::broker::Broker;
use crate::config::{Origin, key};
use crate::grpc::admin::{MirrorSettings, MirrorSurvey, SourceLogin, SurveyedTopic, UncopiedResource};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::mirrors::{ClientProperties, MirrorSpec};
use crate::server::mirror::{self, NameMatcher, Survey, SurveyError};

/// The most addresses, or patterns of one kind, and the length of each. They are used before the controller sees them.
const MAX_LIST_ITEMS: usize = 100;
const MAX_ITEM_BYTES: usize = 1_024;

/// The client properties that let their holder log in to the source.
const SECRET_KEYS: [&str; 2] = ["sasl.jaas.config", "ssl.keystore.key"];

/// Hides the credentials. `build.rs` omits the generated implementation.
impl fmt::Debug for SourceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceLogin").finish_non_exhaustive()
    }
}

pub(super) fn new_spec(settings: MirrorSettings, login: Option<SourceLogin>) -> Result<MirrorSpec, Status> {
    if settings.bootstrap.is_empty() {
        return Err(Status::invalid_argument("a mirror needs the address of its source"));
    }
    let mut spec = MirrorSpec::default();
    spec.topics.include.push(".*".to_owned());
    spec.groups.include.push(".*".to_owned());
    alter_spec(spec, settings, login)
}

/// Replaces the parts of `spec` that are set in the request.
pub(super) fn alter_spec(
    mut spec: MirrorSpec,
    settings: MirrorSettings,
    login: Option<SourceLogin>,
) -> Result<MirrorSpec, Status> {
    // The credentials cannot be read back, so it must not be possible to have them sent to another server either.
    if !settings.bootstrap.is_empty() && login.is_none() && needs_login(&spec.client) {
        let message = "the mirror's credentials are never sent to a new address";
        return Err(Status::invalid_argument(join_hints(message, ["pass --source-config together with --from"])));
    }
    for (list, new) in [
        (&mut spec.bootstrap, settings.bootstrap),
        (&mut spec.topics.include, settings.topics),
        (&mut spec.topics.exclude, settings.exclude_topics),
        (&mut spec.groups.include, settings.groups),
        (&mut spec.groups.exclude, settings.exclude_groups),
    ] {
        if new.len() > MAX_LIST_ITEMS || new.iter().any(|item| item.len() > MAX_ITEM_BYTES) {
            let limits = format!("at most {MAX_LIST_ITEMS} items, each of at most {MAX_ITEM_BYTES} bytes");
            return Err(Status::invalid_argument(format!("a list of addresses or patterns may have {limits}")));
        }
        if !new.is_empty() {
            *list = new;
        }
    }
    if let Some(address) = spec.bootstrap.iter().find(|address| !is_address(address)) {
        return Err(Status::invalid_argument(format!("the source's address {} is not HOST:PORT", excerpt(address))));
    }
    spec.topics.exclude.retain(|pattern| !pattern.is_empty());
    spec.groups.exclude.retain(|pattern| !pattern.is_empty());
    spec.copies_acls = settings.copies_acls.unwrap_or(spec.copies_acls);
    if let Some(rate) = settings.max_bytes_per_second {
        spec.max_bytes_per_second = NonZeroU64::new(rate);
    }
    if let Some(login) = login {
        spec.client = ClientProperties(Some(login.properties));
    }
    Ok(spec)
}

/// Returns whether the properties have credentials, or may have had some before they were removed.
fn needs_login(client: &ClientProperties) -> bool {
    client.0.as_ref().is_none_or(|properties| SECRET_KEYS.iter().any(|key| properties.contains_key(*key)))
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Fails unless all patterns compile. That can take long, so it happens on the thread for mirrors.
pub(super) async fn check_patterns(node: &JoinedNode, spec: &MirrorSpec) -> Result<(), Status> {
    let filters = [spec.topics.clone(), spec.groups.clone()];
    let check = move || async move {
        for filter in &filters {
            NameMatcher::new(filter).map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        Ok(())
    };
    node.mirror_reactor.call(check).await
}

/// Connects to the source, and lists what the mirror would copy. Fails if the source is not `expected_cluster`.
pub(super) async fn survey(
    node: &JoinedNode,
    world: &World,
    image: Arc<Image>,
    spec: &MirrorSpec,
    expected_cluster: Option<String>,
) -> Result<MirrorSurvey, Status> {
    let world = world.clone();
    let spec = spec.clone();
    let run = move || async move {
        match Box::pin(mirror::survey(&world, &image, &spec)).await {
            Ok(survey) => Ok(to_message(survey)),
            Err(SurveyError::NoResponse(error)) => Err(Status::unavailable(error.to_string())),
            Err(SurveyError::Refused(error)) => Err(Status::failed_precondition(error.to_string())),
        }
    };
    let survey = node.mirror_reactor.call(run).await?;
    if let Some(expected) = expected_cluster.filter(|expected| *expected != survey.source_cluster_id) {
        let found = excerpt(&survey.source_cluster_id);
        let message = format!("the address leads to cluster {found}, and not to cluster {}", excerpt(&expected));
        return Err(Status::failed_precondition(message));
    }
    Ok(survey)
}

fn to_message(survey: Survey) -> MirrorSurvey {
    let mut message = MirrorSurvey {
        source_cluster_id: survey.cluster_id,
        groups: survey.groups,
        acl_count: survey.acl_count,
        size_bytes: Some(0),
        ..MirrorSurvey::default()
    };
    for topic in survey.topics.into_iter().filter(|topic| !topic.exists_here) {
        message.size_bytes = add_known(message.size_bytes, topic.size_bytes);
        message.topics.push(SurveyedTopic {
            name: topic.name,
            partitions: topic.partition_count,
            records: topic.records,
            size_bytes: topic.size_bytes,
        });
    }
    for item in survey.not_copied {
        message.not_copied.push(UncopiedResource { name: item.name, reason: item.reason, is_serious: item.is_serious });
    }
    message
}

pub(super) fn describe_unenforced_acls() -> UncopiedResource {
    let reason = "this cluster only stores the ACLs, and lets anyone read the copies; run `dohle cluster secure`";
    UncopiedResource { name: "the enforcement of ACLs".to_owned(), reason: reason.to_owned(), is_serious: true }
}

/// Adds whether the copy fits the disks. This is an estimate, because the controller uses its own default number of
/// replicas, and log directories may share a disk.
pub(super) fn add_capacity(survey: MirrorSurvey, broker: &Broker, cluster: &ClusterState) -> MirrorSurvey {
    let mut free_bytes = Some(0);
    let mut broker_count: u32 = 0;
    for node in cluster.image.nodes().iter().filter(|node| node.is_broker()) {
        broker_count += 1;
        let free = cluster.report_of(node.id).map(|report| {
            let usable = report.disks.iter().filter(|disk| disk.failure.is_none() && !disk.is_cordoned);
            usable.map(|disk| disk.free_bytes).fold(0, u64::saturating_add)
        });
        free_bytes = add_known(free_bytes, free);
    }

    let settings = broker.settings();
    let configured = u32::try_from(settings.number(key!("default.replication.factor"))).unwrap_or(1);
    let is_capped = *settings.origin::<i64>(key!("default.replication.factor")) == Origin::Default;
    let replication_factor = if is_capped { configured.min(broker_count) } else { configured };
    let needed_bytes = survey.size_bytes.map(|bytes| bytes.saturating_mul(u64::from(replication_factor)));
    let fits = needed_bytes.zip(free_bytes).map(|(needed, free)| needed <= free);
    MirrorSurvey { replication_factor, free_bytes, fits, ..survey }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(address: &str) -> MirrorSettings {
        MirrorSettings { bootstrap: vec![address.to_owned()], ..MirrorSettings::default() }
    }

    fn login(key: &str) -> Option<SourceLogin> {
        Some(SourceLogin { properties: [(key.to_owned(), "hunter2".to_owned())].into() })
    }

    #[test]
    fn stored_credentials_never_go_to_a_new_address() {
        for key in SECRET_KEYS {
            let spec = new_spec(from("old:9092"), login(key)).unwrap();
            assert!(alter_spec(spec.clone(), from("new:9092"), None).is_err(), "{key}");
            let moved = alter_spec(spec, from("new:9092"), Some(SourceLogin::default())).unwrap();
            assert_eq!(moved.client, ClientProperties::default());
        }
        let without_secret = new_spec(from("old:9092"), login("ssl.truststore.certificates")).unwrap();
        assert_eq!(alter_spec(without_secret, from("new:9092"), None).unwrap().bootstrap, ["new:9092"]);
        assert!(!format!("{:?}", login("sasl.jaas.config")).contains("hunter2"));
    }

    #[test]
    fn a_change_keeps_what_it_does_not_set() {
        let exclude_topics = vec!["test.*".to_owned()];
        let settings = MirrorSettings { exclude_topics, max_bytes_per_second: Some(9), ..from("old:9092") };
        let spec = new_spec(settings, login("sasl.jaas.config")).unwrap();
        assert_eq!(alter_spec(spec.clone(), MirrorSettings::default(), None).unwrap(), spec);

        let exclude_topics = vec![String::new()];
        let clear = MirrorSettings { exclude_topics, max_bytes_per_second: Some(0), ..MirrorSettings::default() };
        let cleared = alter_spec(spec, clear, None).unwrap();
        assert_eq!(cleared, new_spec(from("old:9092"), login("sasl.jaas.config")).unwrap());
        assert!(new_spec(from("old"), None).is_err());
    }
}
