//! Typed names of configuration keys. A misspelled name or a wrong value type is a compile error.
//!
//! The typed getters take a [`KeyName`], which `key!` creates. The getter's signature selects the expected value type.
//!
//! ```
//! use dohle::config::{ResolvedConfig, key};
//! ResolvedConfig::default().number(key!("num.partitions"));
//! ```
//!
//! A misspelled key does not compile:
//!
//! ```compile_fail,E0080
//! use dohle::config::{ResolvedConfig, key};
//! ResolvedConfig::default().number(key!("num.partition"));
//! ```
//!
//! A key of another type does not compile either:
//!
//! ```compile_fail,E0080
//! use dohle::config::{ResolvedConfig, key};
//! ResolvedConfig::default().boolean(key!("num.partitions"));
//! ```
//!
//! `cargo build` reports these errors, but `cargo check` can miss them. Names that come from user input are looked up
//! at run time, with the functions in `table.rs`.

use std::fmt;
use std::marker::PhantomData;

use super::key::{Key, ValueType};
use super::{group, table, topic};

/// Creates a [`KeyName`]. Compilation fails if the key is unknown or does not have the requested type.
#[macro_export]
macro_rules! config_key {
    ($name:expr) => {
        const { $crate::config::KeyName::checked($name) }
    };
}
pub use config_key as key;

// The key namespaces are `u8` constants, because a const generic parameter cannot be an enum.
const SERVER: u8 = 0;
const TOPIC: u8 = 1;
const GROUP: u8 = 2;

/// The name of a configuration key with values of type `T`. `NAMESPACE` says if it is a server, topic or group key.
pub struct KeyName<T, const NAMESPACE: u8 = SERVER>(&'static str, PhantomData<T>);

/// The name of a topic config key, such as `retention.ms`, whose values have the type `T`.
pub(crate) type TopicKeyName<T> = KeyName<T, TOPIC>;

/// The name of a config key that is set per consumer group and whose values have the type `T`.
pub(crate) type GroupKeyName<T> = KeyName<T, GROUP>;

impl<T: KeyType, const NAMESPACE: u8> KeyName<T, NAMESPACE> {
    /// Panics if the key is unknown or not of type `T`. Use `key!`, which calls this function at compile time.
    pub const fn checked(name: &'static str) -> Self {
        let found = match NAMESPACE {
            TOPIC => find(&[topic::KEYS], name),
            GROUP => find(&[group::KEYS], name),
            _ => match find(&table::SERVER, name) {
                None => find(&table::IGNORED, name),
                found => found,
            },
        };
        let key = found.expect("unknown configuration key");
        let kind = match key.kind {
            ValueType::Short | ValueType::Int => ValueType::Long,
            ValueType::Class | ValueType::Password => ValueType::Text,
            kind => kind,
        };
        assert!(
            kind as u8 == T::KIND as u8,
            "the configuration key should be declared with the type that the getter reads"
        );
        Self(name, PhantomData)
    }
}

impl<T, const NAMESPACE: u8> KeyName<T, NAMESPACE> {
    pub fn name(self) -> &'static str {
        self.0
    }

    /// Drops the value type, so that one variable can hold keys of different types.
    pub(crate) fn untyped(self) -> KeyName<(), NAMESPACE> {
        KeyName(self.0, PhantomData)
    }
}

// `Copy` and `Clone` are implemented by hand, because deriving them would put the same bounds on `T`.
impl<T, const NAMESPACE: u8> Copy for KeyName<T, NAMESPACE> {}

impl<T, const NAMESPACE: u8> Clone for KeyName<T, NAMESPACE> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, const NAMESPACE: u8> fmt::Display for KeyName<T, NAMESPACE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0)
    }
}

/// A Rust type that a key's value can be read as.
pub trait KeyType {
    /// The config value type that converts to `Self`. `Long` stands for all integer types, `Text` for all string types.
    const KIND: ValueType;
}

macro_rules! key_types {
    ($($rust:ty => $kind:ident),*) => {
        $(impl KeyType for $rust {
            const KIND: ValueType = ValueType::$kind;
        })*
    };
}
key_types!(bool => Boolean, i64 => Long, f64 => Double, String => Text, Vec<String> => List);

/// Finds a key by name. Uses slice patterns because iterators are not available in a `const fn`.
const fn find(mut tables: &[&'static [Key]], name: &str) -> Option<&'static Key> {
    while let [table, other_tables @ ..] = tables {
        let mut keys = *table;
        while let [key, other_keys @ ..] = keys {
            if is_equal(key.name.as_bytes(), name.as_bytes()) {
                return Some(key);
            }
            keys = other_keys;
        }
        tables = other_tables;
    }
    None
}

const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    let mut index = 0;
    while left.len() == right.len() && index < left.len() && left[index] == right[index] {
        index += 1;
    }
    index == left.len() && index == right.len()
}
