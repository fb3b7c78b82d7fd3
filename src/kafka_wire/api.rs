//! The table of Kafka APIs: their keys, names and versions, and which kind of node handles each.
//!
//! The entries are generated from the `api` lines of `proto/kafka/*.wire`.

use std::fmt;

/// The description of an API, from its schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Api {
    pub key: ApiKey,
    pub name: &'static str,
    /// The versions that can be encoded and decoded.
    pub versions: Versions,
    /// The versions that ApiVersions reports. Equal to `versions`, except that Produce advertises a wider range.
    pub advertised: Versions,
    /// The first version with compact lengths and tagged fields.
    pub flexible_from: Option<i16>,
    /// Which node in the cluster handles the request. This is documentation only, and is not used for routing.
    pub served_by: ServedBy,
}

/// An inclusive range of versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    pub first: i16,
    pub last: i16,
}

/// The role in the cluster that handles a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServedBy {
    /// The receiving broker, which responds from its metadata image or its own state.
    Broker,
    /// The partition leader. Other brokers return `NOT_LEADER_OR_FOLLOWER`.
    Leader,
    /// The coordinator of the group, transaction or share partition. Other brokers return `NOT_COORDINATOR`.
    Coordinator,
    /// The active controller. Brokers forward the request to it.
    Controller,
}

macro_rules! apis {
    ($(
        $(#[$doc:meta])*
        $name:ident = $key:literal, $first:literal..=$last:literal, $seen_first:literal..=$seen_last:literal,
        $flexible:expr, $served_by:ident, $request:path;
    )*) => {
        /// The Kafka APIs that have a schema.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(i16)]
        pub enum ApiKey {
            $($(#[$doc])* $name = $key,)*
        }

        impl ApiKey {
            /// All API keys, in ascending order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub const fn from_number(number: i16) -> Option<Self> {
                match number {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            #[inline]
            pub const fn entry(self) -> &'static Api {
                match self {
                    $(Self::$name => &Api {
                        key: Self::$name,
                        name: stringify!($name),
                        versions: Versions { first: $first, last: $last },
                        advertised: Versions { first: $seen_first, last: $seen_last },
                        flexible_from: $flexible,
                        served_by: ServedBy::$served_by,
                    },)*
                }
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/kafka/apis.rs"));

impl ApiKey {
    pub const fn number(self) -> i16 {
        self as i16
    }

    pub const fn name(self) -> &'static str {
        self.entry().name
    }

    /// Returns whether `version` is flexible: it uses compact lengths, and tagged fields in its header and body.
    #[inline]
    pub const fn is_flexible(self, version: i16) -> bool {
        match self.entry().flexible_from {
            Some(from) => version >= from,
            None => false,
        }
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Versions {
    #[inline]
    pub const fn contains(self, version: i16) -> bool {
        self.first <= version && version <= self.last
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = i16> {
        self.first..=self.last
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn produce_is_advertised_from_v0_and_supported_from_v3() {
        let produce = ApiKey::Produce.entry();
        assert_eq!(produce.advertised, Versions { first: 0, last: 13 });
        assert_eq!(produce.versions, Versions { first: 3, last: 13 });
    }

    #[test]
    fn key_numbers_map_to_their_entries() {
        for key in i16::MIN..=i16::MAX {
            assert!(ApiKey::from_number(key).is_none_or(|api| api.number() == key && api.entry().key == api));
        }
        assert!(ApiKey::ALL.iter().all(|api| ApiKey::from_number(api.number()) == Some(*api)));
        assert!(ApiKey::ALL.is_sorted());
    }
}
