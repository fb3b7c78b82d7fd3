//! What the handlers of one listener share: the broker, and workers for what would keep a reactor busy or waiting.

use std::sync::Arc;

use super::access::Authorizer;
use super::batch_openers::BatchOpeners;
use super::fetching::Sessions;
use super::memory::Memory;
use super::port_figures::PortFigures;
use crate::base::World;
use crate::base::executor::Worker;
use crate::base::ids::NodeId;
use crate::base::limits::{KAFKA_FETCH_SESSION_PARTITIONS_MAX, KAFKA_REQUEST_BYTES_MAX};
use crate::broker::Broker;
use crate::config::Resolved;

/// The broker and the settings, as the handlers of one listener see them. Clones share all that counts or remembers.
#[derive(Clone)]
pub struct ListenerContext {
    broker: Broker,
    /// The name in `listeners`: clients are given other brokers' endpoints that are registered under the same name.
    pub listener: String,
    /// The address that this broker registered under that name is a guess; the one a client has dialled is better.
    pub is_guessed: bool,
    pub cold_reads: Arc<dyn Worker>,
    pub batch_openers: Arc<BatchOpeners>,
    /// Runs requests that compile a client's regular expression, which can take tens of milliseconds.
    pub regex_worker: Arc<dyn Worker>,
    /// A client may continue a session at another listener.
    pub sessions: Sessions,
    pub memory: Memory,
    pub figures: PortFigures,
    pub authorizer: Arc<dyn Authorizer>,
    /// `fetch.max.bytes`
    pub fetch_bytes_max: usize,
    /// `auto.create.topics.enable`
    pub creates_topics: bool,
}

impl ListenerContext {
    /// Creates the state that all listeners share; [`Self::at`] derives the context of each listener from it.
    pub fn new(broker: Broker, figures: PortFigures, authorizer: Arc<dyn Authorizer>) -> Self {
        let (executor, settings) = (&broker.world().executor, broker.settings());
        let size = |key| usize::try_from(settings.number(key)).unwrap_or(0);
        let slots = size("max.incremental.fetch.session.cache.slots");
        Self {
            listener: String::new(),
            is_guessed: false,
            cold_reads: executor.worker("cold-read"),
            batch_openers: Arc::new(BatchOpeners::new(&**executor)),
            regex_worker: executor.worker("regex"),
            sessions: Sessions::new(slots, KAFKA_FETCH_SESSION_PARTITIONS_MAX),
            memory: Memory::new(KAFKA_REQUEST_BYTES_MAX),
            figures,
            authorizer,
            fetch_bytes_max: size("fetch.max.bytes"),
            creates_topics: settings.boolean("auto.create.topics.enable"),
            broker,
        }
    }

    /// The broker with all that it has, for the code that judges. Handlers ask `RequestContext::broker`.
    pub fn unjudged_broker(&self) -> &Broker {
        &self.broker
    }

    pub fn node(&self) -> NodeId {
        self.broker.node()
    }

    pub fn settings(&self) -> &Resolved {
        self.broker.settings()
    }

    pub fn world(&self) -> &World {
        self.broker.world()
    }

    /// For clients of a listener.
    pub fn at(&self, listener: String, is_guessed: bool) -> Self {
        Self { listener, is_guessed, ..self.clone() }
    }
}
