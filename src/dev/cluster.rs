//! Runs the nodes of a development cluster in this process, and prepares them for their first clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all, try_join_all};
use tokio::time::timeout;

use super::arguments::{DevArguments, TopicArgument};
use super::directories::DataDirs;
use super::ports::{BoundNetwork, NodeAddresses};
use super::settings;
use crate::admin_cli::DevelopmentFile;
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::error::CliError;
use crate::client::{ClientError, ClientRuntime, Coordinator, KafkaCluster, OffsetSpec, TopicPartition, TopicSpec};
use crate::config::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::config::listener::Address;
use crate::config::{NodeConfig, Problem, RawSetting, key, startup_topics};
use crate::host;
use crate::kafka_wire::Text;
use crate::node::{RunningNode, with_loopback};

/// How long the nodes may take to start, and how long each later step may take. A step normally takes a fraction of a
/// second, but a CI machine may start many clusters at once.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the nodes may take to stop. Stopping without them is as safe as a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The value with which CreateTopics asks for the cluster's default.
const CLUSTER_DEFAULT: i16 = -1;

const CLIENT_ID: &str = "dohle-dev";

/// A node whose ports are bound and whose configuration is valid.
pub(super) struct NodePlan {
    world: World,
    pub(super) config: NodeConfig,
    pub(super) addresses: NodeAddresses,
    /// The Kafka address that results from `--advertise`.
    pub(super) advertised: Option<String>,
    pub(super) warnings: Vec<Problem>,
}

/// Binds the ports of all nodes and builds their configurations. The result has at least one node.
pub(super) async fn plan_nodes(
    arguments: &DevArguments,
    world: &World,
    dirs: &DataDirs,
) -> Result<Vec<NodePlan>, CliError> {
    // The variable comes first, so that `--set` overrides it.
    let mut shared = Vec::from_iter(settings::read_listed_topics(host::environment(), dirs.node_count));
    shared.extend(settings::shared_settings(&arguments.set)?);
    if let Some(dir) = dirs.open_store(world, arguments.tiered)? {
        settings::add_store(&mut shared, &dir);
    }

    // Each node gets its own threads and its own disk state, as if it were a process.
    let mut bound = Vec::new();
    for index in 0..dirs.node_count {
        let world = host::world();
        let network = BoundNetwork::new(Arc::clone(&world.network));
        let addresses = network.bind_node(arguments.host, arguments.port, index).await.map_err(CliError::failed)?;
        bound.push((World { network: Arc::new(network), ..world }, addresses));
    }
    let seeds: Vec<String> = bound.iter().map(|(_, addresses)| addresses.peer.to_string()).collect();

    let mut plans = Vec::new();
    for (index, (world, addresses)) in bound.into_iter().enumerate() {
        let id = index + 1;
        let advertised = arguments.advertise.as_ref().map(|named| {
            let port = if named.port == 0 { addresses.kafka.port() } else { named.port };
            Address { host: named.host.clone(), port }.to_string()
        });
        let mut flags = vec![
            ("--node-id", id.to_string()),
            ("--data-dir", dirs.of_node(id).display().to_string()),
            ("--listen", addresses.kafka.to_string()),
            ("--peer-listen", addresses.peer.to_string()),
            ("--admin-listen", addresses.admin.to_string()),
            ("--schema-registry-listen", addresses.registry.to_string()),
        ];
        if let Some(advertised) = &advertised {
            flags.push(("--advertise", advertised.clone()));
        }
        if seeds.len() > 1 {
            flags.push(("--seeds", seeds.join(",")));
        }
        let mut own = shared.clone();
        own.extend(flags.iter().map(|(flag, value)| RawSetting::flag(flag, value)));
        let (config, warnings) = settings::load(&own)?;
        plans.push(NodePlan { world, config, addresses, advertised, warnings });
    }
    Ok(plans)
}

/// The resources that the flags add to the cluster.
pub(super) struct Contents<'a> {
    pub(super) file: Option<&'a DevelopmentFile>,
    /// The admin address through which the file is applied.
    pub(super) admin: &'a str,
    pub(super) topics: &'a [TopicArgument],
}

/// The running nodes.
pub(super) struct DevCluster {
    nodes: Vec<RunningNode>,
}

impl DevCluster {
    /// Starts the nodes and creates `contents`. Returns once a client's first requests no longer need to be retried,
    /// with the warnings about the file and `--topic`.
    pub(super) async fn start(
        world: &World,
        plans: &[NodePlan],
        contents: &Contents<'_>,
    ) -> Result<(Self, Vec<String>), CliError> {
        let started = timeout(STEP_TIMEOUT, Box::pin(Self::start_nodes(plans))).await.map_err(|_| {
            let error = CliError::failed(format!("the nodes were not ready after {} s", STEP_TIMEOUT.as_secs()));
            error.with_hint("pass --log-level info to see what they wait for")
        })?;
        let cluster = started.map_err(CliError::failed)?;

        let filled = tokio::select! {
            biased;
            reason = cluster.failed() => return Err(CliError::failed(reason)),
            filled = Box::pin(cluster.fill(world, plans, contents)) => filled,
        };
        match filled {
            Ok(warnings) => Ok((cluster, warnings)),
            Err(error) => {
                cluster.stop().await;
                Err(error)
            }
        }
    }

    /// Applies the file, and prepares all topics. Returns the warnings about the file and `--topic`.
    async fn fill(&self, world: &World, plans: &[NodePlan], contents: &Contents<'_>) -> Result<Vec<String>, CliError> {
        // The nodes have created these topics themselves.
        let listed = startup_topics::parse(plans[0].config.settings.text(key!("dohle.create.topics")));
        let mut existing: Vec<String> = listed.into_iter().flatten().map(|topic| topic.name).collect();

        // The file precedes `--topic`, because it may say more about the same topic.
        let mut warnings = Vec::new();
        if let Some(file) = contents.file {
            self.synchronize_metadata().await;
            warnings = Box::pin(file.apply(contents.admin, world)).await?;
            existing.extend(file.topic_names());
        }

        let client = create_client(world, plans);
        if let Err(error) = Box::pin(self.prepare(&client, contents.topics, &existing)).await {
            return Err(CliError::failed(HintedError::from(error).with_context("failed to prepare the topics")));
        }
        for topic in contents.topics {
            let actual = client.topic(&topic.name).map(|view| view.partitions.len());
            warnings.extend(actual.and_then(|count| explain_ignored_partitions(topic, count)));
        }
        Ok(warnings)
    }

    async fn start_nodes(plans: &[NodePlan]) -> Result<Self, HintedError> {
        let starts = plans.iter().map(|plan| Box::pin(RunningNode::start(&plan.world, &plan.config)));
        let cluster = Self { nodes: try_join_all(starts).await? };
        tokio::select! {
            biased;
            reason = cluster.failed() => return Err(reason),
            _ = join_all(cluster.nodes.iter().map(RunningNode::ready)) => {}
        }
        Ok(cluster)
    }

    /// Creates `topics`, and waits until they, the `existing` ones and the coordinators serve requests.
    ///
    /// The coordinators' topics are otherwise created on first use, and a client then backs off for longer than that
    /// takes. The schema registry needs no such step, because its requests wait for its topic.
    async fn prepare(
        &self,
        client: &KafkaCluster,
        topics: &[TopicArgument],
        existing: &[String],
    ) -> Result<(), ClientError> {
        self.synchronize_metadata().await;
        let mut names: Vec<Text> = topics.iter().map(|topic| Text::from(topic.name.as_str())).collect();
        client.refresh(&names).await?;
        let missing = topics.iter().filter(|topic| client.topic(&topic.name).is_none());
        let specs: Vec<TopicSpec> = missing.map(topic_spec).collect();

        // Looking for any coordinator creates the topic of its kind.
        let key = Text::from_static(CLIENT_ID);
        tokio::try_join!(
            try_join_all(specs.iter().map(|spec| client.create_topic(spec, STEP_TIMEOUT))),
            Box::pin(client.with_coordinator(&key, STEP_TIMEOUT, Coordinator::group_ids)),
            Box::pin(client.with_txn_coordinator(&key, STEP_TIMEOUT, Coordinator::transactional_ids)),
        )?;
        self.synchronize_metadata().await;

        // A leader reports an offset only after it has opened its log.
        names.extend([CONSUMER_OFFSETS.name, TRANSACTION_STATE.name].map(Text::from_static));
        names.extend(existing.iter().map(|name| Text::from(name.as_str())));
        names.sort();
        names.dedup();
        client.refresh(&names).await?;
        let mut partitions = Vec::new();
        for name in &names {
            let indexes = client.topic(name).into_iter().flat_map(|topic| topic.partitions.into_keys());
            partitions.extend(indexes.map(|index| TopicPartition::new(name, index)));
        }
        Box::pin(client.offsets(&partitions, OffsetSpec::Latest, STEP_TIMEOUT)).await?;

        // A coordinator lists its groups or transactions only after it has loaded them.
        Box::pin(client.with_all_coordinators(STEP_TIMEOUT, Coordinator::group_ids)).await?;
        Box::pin(client.with_all_coordinators(STEP_TIMEOUT, Coordinator::transactional_ids)).await?;
        Ok(())
    }

    /// Waits until every node knows what any node knows now, because a client may query any of them.
    async fn synchronize_metadata(&self) {
        let brokers: Vec<_> = self.nodes.iter().filter_map(RunningNode::broker).collect();
        let Some(newest) = brokers.iter().map(|broker| broker.image().applied()).max() else { return };
        for broker in brokers {
            let mut applied = broker.image().applied();
            while applied < newest {
                applied = broker.image_after(applied).await.applied();
            }
        }
    }

    /// Waits for a fatal error of any node. After one, the cluster must be dropped instead of stopped.
    pub(super) async fn failed(&self) -> HintedError {
        let failures = self.nodes.iter().map(|node| Box::pin(node.failed()));
        select_all(failures).await.0
    }

    pub(super) async fn stop(self) {
        let stops = self.nodes.into_iter().map(|node| Box::pin(node.stop()));
        let _ = timeout(STOP_TIMEOUT, join_all(stops)).await;
    }
}

/// Returns a client that reaches the nodes even if their advertised addresses work only from outside a container.
fn create_client(world: &World, plans: &[NodePlan]) -> KafkaCluster {
    let mut world = world.clone();
    let mut bootstrap = Vec::new();
    for plan in plans {
        let hostname = plan.config.hostname.as_deref();
        let address = plan.advertised.clone().unwrap_or_else(|| default_advertised(plan.addresses.kafka, hostname));
        world = with_loopback(&world, &address, plan.addresses.kafka);
        bootstrap.push(address);
    }
    KafkaCluster::new(ClientRuntime::from(&world), bootstrap, CLIENT_ID)
}

/// Returns the address that a node advertises without `--advertise`. If it listens on all interfaces, that is the name
/// of the machine, which may resolve to another machine or not at all.
fn default_advertised(bound: SocketAddr, hostname: Option<&str>) -> String {
    match hostname {
        Some(hostname) if bound.ip().is_unspecified() => format!("{hostname}:{}", bound.port()),
        _ => bound.to_string(),
    }
}

/// Returns a warning if `--topic` names another number of partitions than the topic has.
fn explain_ignored_partitions(topic: &TopicArgument, actual: usize) -> Option<String> {
    let name = &topic.name;
    let wanted = topic.partitions.filter(|wanted| usize::try_from(*wanted) != Ok(actual))?;
    Some(format!("--topic {name}:{wanted} has no effect, because {name} already exists with {actual} partition(s)"))
}

fn topic_spec(topic: &TopicArgument) -> TopicSpec {
    TopicSpec {
        name: Text::from(topic.name.as_str()),
        partitions: topic.partitions.unwrap_or(i32::from(CLUSTER_DEFAULT)),
        replication_factor: CLUSTER_DEFAULT,
        configs: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_of_partitions_that_the_topic_does_not_have_gets_a_warning() {
        let explain = |partitions| explain_ignored_partitions(&TopicArgument { name: "a".to_owned(), partitions }, 6);
        let expected = "--topic a:12 has no effect, because a already exists with 6 partition(s)";
        assert_eq!(explain(Some(12)).as_deref(), Some(expected));
        assert_eq!(explain(Some(6)), None);
        assert_eq!(explain(None), None);
    }

    #[test]
    fn only_a_node_that_listens_on_all_interfaces_advertises_the_hostname() {
        for (bound, expected) in [("0.0.0.0:1", "laptop:1"), ("[::]:1", "laptop:1"), ("127.0.0.1:1", "127.0.0.1:1")] {
            assert_eq!(default_advertised(bound.parse().unwrap(), Some("laptop")), expected);
        }
    }
}
