//! Client quotas: limits that are configured for a user, a client id, a combination of both, or an IP address.
//!
//! This module only stores quotas. `security::quota` selects the one that applies to a client and enforces it.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::acls::kafka_enum;
use super::hash::{Digest, DigestKind};

kafka_enum! {
    /// The quantity that a quota limits, named by its Kafka configuration key. The numeric codes are Dohle's own,
    /// because Kafka defines none.
    QuotaKind {
        ProducerByteRate = 1 "producer_byte_rate",
        ConsumerByteRate = 2 "consumer_byte_rate",
        RequestPercentage = 3 "request_percentage",
        ControllerMutationRate = 4 "controller_mutation_rate",
        ConnectionCreationRate = 5 "connection_creation_rate",
    }
}

impl QuotaKind {
    /// The kinds that apply to users and client ids. The remaining one applies only to IP addresses.
    pub const FOR_CLIENTS: [Self; 4] =
        [Self::ProducerByteRate, Self::ConsumerByteRate, Self::RequestPercentage, Self::ControllerMutationRate];

    pub fn from_name(name: &str) -> Option<Self> {
        Self::VALUES.iter().copied().find(|kind| kind.name() == name)
    }
}

/// The user, the client id or the IP address of a [`QuotaEntity`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum QuotaName {
    /// Every user, client id or address that has no quota of its own.
    Default,
    Named(Arc<str>),
}

impl QuotaName {
    /// Converts from Kafka's representation, in which the default has no name.
    pub fn new(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Named(name.into()))
    }

    /// Returns the name, or `None` for the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }
}

/// The clients that a quota applies to. A stored entity has a user, a client id, both, or only an address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct QuotaEntity {
    pub user: Option<QuotaName>,
    pub client_id: Option<QuotaName>,
    pub ip: Option<QuotaName>,
}

impl QuotaEntity {
    /// Kafka's name for the entity type of `user`.
    pub const USER: &str = "user";
    /// Kafka's name for the entity type of `client_id`.
    pub const CLIENT_ID: &str = "client-id";
    /// Kafka's name for the entity type of `ip`.
    pub const IP: &str = "ip";

    /// Returns the parts that the entity has, each paired with Kafka's name for its entity type.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &QuotaName)> {
        let parts = [(Self::USER, &self.user), (Self::CLIENT_ID, &self.client_id), (Self::IP, &self.ip)];
        parts.into_iter().filter_map(|(entity_type, name)| Some((entity_type, name.as_ref()?)))
    }

    pub(super) fn digest(&self, kind: QuotaKind, value: QuotaValue) -> Digest {
        let add = |digest: Digest, name: &Option<QuotaName>| match name {
            None => digest.word(0),
            Some(QuotaName::Default) => digest.word(1),
            Some(QuotaName::Named(name)) => digest.word(2).bytes(name.as_bytes()),
        };
        let names = [&self.user, &self.client_id, &self.ip];
        names.into_iter().fold(Digest::new(DigestKind::Quota), add).word(kind as u64).word(value.0.to_bits())
    }
}

/// Formats the entity as in `user=alice,client-id=<default>`, with control characters escaped.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (entity_type, name)) in self.parts().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{entity_type}={}", name.name().unwrap_or("<default>").escape_debug())?;
        }
        Ok(())
    }
}

/// The limit that a quota sets. Values are compared bit by bit, so that records and commands can be `Eq`.
#[derive(Clone, Copy, Debug)]
pub struct QuotaValue(pub f64);

impl PartialEq for QuotaValue {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for QuotaValue {}

/// All quotas of the cluster. Every value is finite and positive.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Quotas {
    values: OrdMap<(QuotaEntity, QuotaKind), QuotaValue>,
}

impl Quotas {
    /// Returns the number of quota values. An entity counts once for each kind of quota that is set for it.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the value that is set for exactly this entity.
    pub fn get(&self, entity: &QuotaEntity, kind: QuotaKind) -> Option<f64> {
        self.values.get(&(entity.clone(), kind)).map(|value| value.0)
    }

    /// Returns all values, ordered by entity and kind.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, QuotaKind, f64)> {
        self.values.iter().map(|((entity, kind), value)| (entity, *kind, value.0))
    }

    /// Returns the `connection_creation_rate` of each address that has one.
    pub(crate) fn connection_rates(&self) -> impl Iterator<Item = (&QuotaName, f64)> {
        // These entities sort first, because they have neither a user nor a client id.
        self.iter().map_while(|(entity, _, rate)| Some((entity.ip.as_ref()?, rate)))
    }

    /// Returns whether any user or client id has a quota.
    pub(crate) fn limits_clients(&self) -> bool {
        self.values.get_max().is_some_and(|((entity, _), _)| entity.ip.is_none())
    }

    /// Returns the quotas that were set, changed or removed since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = &'a (QuotaEntity, QuotaKind)> {
        old.values.diff(&self.values).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _) => key,
        })
    }

    /// Sets or removes a value, and returns the previous one.
    pub(super) fn replace(
        &mut self,
        entity: &QuotaEntity,
        kind: QuotaKind,
        value: Option<QuotaValue>,
    ) -> Option<QuotaValue> {
        let key = (entity.clone(), kind);
        match value {
            Some(value) => self.values.insert(key, value),
            None => self.values.remove(&key),
        }
    }
}

impl FromIterator<(QuotaEntity, QuotaKind, f64)> for Quotas {
    fn from_iter<I: IntoIterator<Item = (QuotaEntity, QuotaKind, f64)>>(quotas: I) -> Self {
        Self { values: quotas.into_iter().map(|(entity, kind, value)| ((entity, kind), QuotaValue(value))).collect() }
    }
}
