//! Access control lists: the rules that allow or deny an operation on a resource to a principal.
//!
//! This module only stores and filters ACLs. The controller validates them, and `security::authorizer` evaluates them.
//! The discriminants of all enums are Kafka's codes, which are also part of the metadata log format.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;
use imbl::ordset::DiffItem;

use super::StateHash;
use super::hash::{Digest, DigestKind};

/// The resource name and the host that match everything.
pub const WILDCARD: &str = "*";
/// The principal that matches every user.
pub const WILDCARD_PRINCIPAL: &str = "User:*";
/// The name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Declares an enum whose variants have Kafka's codes and names.
macro_rules! kafka_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $code:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum $name { $($(#[$variant_doc])* $variant = $code,)* }

        impl $name {
            /// All variants, in ascending order.
            pub const VALUES: &[Self] = &[$(Self::$variant,)*];

            /// Returns the number that the Kafka protocol uses.
            pub fn code(self) -> i8 {
                self as i8
            }

            pub fn from_code(code: i8) -> Option<Self> {
                Self::VALUES.iter().copied().find(|value| value.code() == code)
            }

            /// Returns the name that Kafka's tools print.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }
    };
}
pub(super) use kafka_enum;

kafka_enum! {
    /// An operation on a resource. Dohle has no delegation tokens, but stores ACLs for them as Kafka does.
    Operation {
        /// Matches every operation. It appears only in ACLs.
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

kafka_enum! {
    /// The type of resource that an operation applies to.
    ResourceType {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
    }
}

kafka_enum! {
    /// How an ACL's name is compared with the name of a resource.
    PatternType {
        /// The names are equal, or the ACL's name is [`WILDCARD`].
        Literal = 3 "LITERAL",
        Prefixed = 4 "PREFIXED",
    }
}

kafka_enum! {
    /// Whether an ACL allows or denies access. Kafka calls this the permission type.
    Effect {
        Deny = 2 "DENY",
        Allow = 3 "ALLOW",
    }
}

/// One access rule. ACLs are ordered by their fields, from first to last.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub name: Arc<str>,
    /// A principal in the form `TYPE:NAME`, or [`WILDCARD_PRINCIPAL`].
    pub principal: Arc<str>,
    /// A client's IP address, or [`WILDCARD`].
    pub host: Arc<str>,
    pub operation: Operation,
    pub effect: Effect,
}

impl Acl {
    /// Returns whether this ACL's pattern covers the resource called `name`.
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => &*self.name == name || &*self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&*self.name),
        }
    }

    pub(super) fn digest(&self) -> Digest {
        let digest = Digest::new(DigestKind::Acl).pair(self.resource_type as u32, self.pattern_type as u32);
        let digest = digest.bytes(self.name.as_bytes()).bytes(self.principal.as_bytes()).bytes(self.host.as_bytes());
        digest.pair(self.operation as u32, self.effect as u32)
    }
}

/// Describes the ACL in one line, with control characters escaped.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource_type, pattern_type, operation, effect, .. } = self;
        let [name, principal, host] = [&self.name, &self.principal, &self.host].map(|text| text.escape_debug());
        write!(f, "{effect} {principal} from {host} to {operation} {resource_type}:{pattern_type}:{name}")
    }
}

/// Selects ACLs to list or delete. A field that is `None` matches everything; the others are compared exactly, so a
/// filter for one principal does not select the ACLs of [`WILDCARD_PRINCIPAL`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub effect: Option<Effect>,
}

/// How a filter's name is compared with the pattern of an ACL.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PatternFilter {
    /// Selects patterns of any type that have the same name.
    #[default]
    Any,
    /// Selects all patterns that cover a resource of that name, including wildcards and prefixes.
    Match,
    /// Selects patterns of this type that have the same name.
    Exact(PatternType),
}

impl PatternFilter {
    /// Returns the number that the Kafka protocol uses.
    pub fn code(self) -> i8 {
        match self {
            Self::Any => 1,
            Self::Match => 2,
            Self::Exact(pattern_type) => pattern_type.code(),
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        let inexact = [Self::Any, Self::Match].into_iter().find(|filter| filter.code() == code);
        inexact.or_else(|| PatternType::from_code(code).map(Self::Exact))
    }
}

impl AclFilter {
    pub fn matches(&self, acl: &Acl) -> bool {
        let equals = |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
        let pattern_matches = || match self.pattern {
            PatternFilter::Any => equals(&self.name, &acl.name),
            PatternFilter::Match => self.name.as_deref().is_none_or(|name| acl.covers(name)),
            PatternFilter::Exact(wanted) => wanted == acl.pattern_type && equals(&self.name, &acl.name),
        };
        self.resource_type.is_none_or(|wanted| wanted == acl.resource_type)
            && self.operation.is_none_or(|wanted| wanted == acl.operation)
            && self.effect.is_none_or(|wanted| wanted == acl.effect)
            && pattern_matches()
            && equals(&self.principal, &acl.principal)
            && equals(&self.host, &acl.host)
    }
}

/// Creates the filter that selects exactly this ACL.
impl From<&Acl> for AclFilter {
    fn from(acl: &Acl) -> Self {
        Self {
            resource_type: Some(acl.resource_type),
            pattern: PatternFilter::Exact(acl.pattern_type),
            name: Some(acl.name.to_string()),
            principal: Some(acl.principal.to_string()),
            host: Some(acl.host.to_string()),
            operation: Some(acl.operation),
            effect: Some(acl.effect),
        }
    }
}

/// All ACLs of the cluster, in the order of [`Acl`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Acls {
    /// The hash of all ACLs in `entries`. It covers no other metadata.
    pub(super) hash: StateHash,
    entries: OrdSet<Acl>,
}

impl Acls {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.entries.contains(acl)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.entries.iter()
    }

    /// Returns the ACLs that are equal to or greater than `first`, in order.
    pub fn range_from<'a>(&'a self, first: &Acl) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.entries.range(first.clone()..)
    }

    /// Returns the ACLs that `filter` selects, in order.
    pub fn matching<'a>(&'a self, filter: &'a AclFilter) -> impl Iterator<Item = &'a Acl> {
        self.candidates(filter).filter(|acl| filter.matches(acl))
    }

    /// Returns the ACLs that were added (`true`) or removed (`false`) since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = (&'a Acl, bool)> {
        old.entries.diff(&self.entries).map(|item| match item {
            DiffItem::Add(acl) => (acl, true),
            DiffItem::Remove(acl) => (acl, false),
        })
    }

    /// Returns a superset of the ACLs that match `filter`. If the filter gives a resource type, a name and an exact
    /// pattern type, the result is narrowed to ACLs with that name. Otherwise, it contains all ACLs.
    pub(crate) fn candidates<'a>(&'a self, filter: &AclFilter) -> impl Iterator<Item = &'a Acl> + use<'a> {
        let first = match (filter.resource_type, filter.pattern, filter.name.as_deref()) {
            (Some(resource_type), PatternFilter::Exact(pattern_type), Some(name)) => Some(Acl {
                resource_type,
                pattern_type,
                name: name.into(),
                principal: "".into(),
                host: "".into(),
                operation: Operation::All,
                effect: Effect::Deny,
            }),
            _ => None,
        };
        let start = first.clone().map_or(Bound::Unbounded, Bound::Included);
        let candidates = self.entries.range::<_, Acl>((start, Bound::Unbounded));
        let has_pattern = move |acl: &&Acl| first.as_ref().is_none_or(|first| first.name == acl.name);
        candidates.take_while(has_pattern)
    }

    /// Adds an ACL, and returns whether it is new.
    pub(super) fn insert(&mut self, acl: Acl) -> bool {
        let digest = acl.digest();
        let is_new = self.entries.insert(acl).is_none();
        if is_new {
            self.hash.toggle(digest);
        }
        is_new
    }

    /// Removes an ACL, and returns whether it existed.
    pub(super) fn remove(&mut self, acl: &Acl) -> bool {
        let existed = self.entries.remove(acl).is_some();
        if existed {
            self.hash.toggle(acl.digest());
        }
        existed
    }
}

impl FromIterator<Acl> for Acls {
    fn from_iter<I: IntoIterator<Item = Acl>>(acls: I) -> Self {
        let mut all = Self::default();
        for acl in acls {
            all.insert(acl);
        }
        all
    }
}
