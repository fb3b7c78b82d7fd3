//! The definition of a configuration key, and the parsing and validation of its values.

use std::fmt;

use serde::{Serialize, Serializer};

use super::ignore_reasons::IgnoreReason;

pub(crate) const SECOND: i64 = 1_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;
pub(crate) const KIB: i64 = 1 << 10;
pub(crate) const MIB: i64 = 1 << 20;
pub(crate) const GIB: i64 = 1 << 30;
/// The value that means "no limit" for Kafka's int keys. Long keys use `LONG_MAX`.
pub(crate) const INT_MAX: i64 = i32::MAX as i64;
pub(crate) const LONG_MAX: i64 = i64::MAX;

/// The definition of one configuration key, created by `boolean`, `int` or one of the similar functions below.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    pub kind: ValueType,
    pub default_value: DefaultValue,
    /// The rule that replaces `default_value`, if the default depends on the topic.
    pub default_rule: Option<&'static str>,
    /// Kafka's default, if it differs from Dohle's.
    pub kafka_default: Option<&'static str>,
    pub constraint: Constraint,
    pub scope: Scope,
    pub doc: &'static str,
    /// The server keys that a topic or group key inherits its value from, in order of precedence.
    pub synonyms: &'static [Synonym],
    /// For a per-group key, the names of the server keys that set its minimum and maximum allowed value.
    pub bounded_by: [Option<&'static str>; 2],
    /// Alternative names that are accepted for this key.
    pub aliases: &'static [&'static str],
    /// The `dohle server` flag that sets this key.
    pub flag: Option<&'static str>,
    /// Why this server key has no effect, if Dohle ignores it.
    pub(super) ignored: Option<IgnoreReason>,
}

/// Kafka's config value types. A `Class` is only a string, because Dohle does not load Java classes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueType {
    Boolean,
    Short,
    Int,
    Long,
    Double,
    Text,
    List,
    Class,
    Password,
}

/// The level at which a key is set, and whether it can be changed at runtime.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// Read once at startup.
    ReadOnly,
    /// Dynamic, set per broker.
    PerBroker,
    /// Can be changed at runtime, for one broker or for all brokers.
    ClusterWide,
    Topic,
    Group,
}

/// A key's default value. Unlike [`Value`], it can be built in a `const`.
#[derive(Clone, Copy, Debug)]
pub enum DefaultValue {
    Unset,
    Boolean(bool),
    Integer(i64),
    Double(f64),
    Text(&'static str),
}

/// A constraint on a config value, such as a range. For a list, it applies to each element.
#[derive(Clone, Copy, Debug)]
pub enum Constraint {
    Any,
    NotEmpty,
    AtLeast(i64),
    Within(i64, i64),
    /// Accepts integers in an inclusive range, and one extra value outside that range.
    WithinOr(i64, i64, i64),
    Ratio,
    /// One of these strings, compared case-insensitively.
    OneOf(&'static [&'static str]),
    /// A description of the expected format, and a function that checks it.
    Format(&'static str, fn(&str) -> bool),
}

/// A server key that provides the default for a topic or group key. Its value is multiplied by `factor`.
#[derive(Clone, Copy, Debug)]
pub struct Synonym {
    pub name: &'static str,
    pub factor: i64,
}

/// A parsed and validated config value.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    Unset,
    Boolean(bool),
    /// A short, int or long. The key's type determines the range.
    Integer(i64),
    Double(f64),
    /// A string, class name or password.
    Text(String),
    List(Vec<String>),
}

/// The error for a string that is not a valid value of its key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{key} = {value:?}: expected {expected}")]
pub struct InvalidValue {
    key: String,
    value: String,
    expected: String,
    kafka_reason: String,
}

impl InvalidValue {
    /// Formats the error in Kafka's wording, for responses to clients.
    pub(crate) fn to_kafka_message(&self) -> String {
        format!("Invalid value {} for configuration {}: {}", self.value, self.key, self.kafka_reason)
    }
}

impl Key {
    /// Parses and validates a value, ignoring whitespace around it and around list elements.
    pub fn parse(&self, text: &str) -> Result<Value, InvalidValue> {
        self.parse_value(text.trim()).ok_or_else(|| InvalidValue {
            key: self.name.to_owned(),
            value: if self.kind == ValueType::Password { HIDDEN } else { text.trim() }.to_owned(),
            expected: self.describe_expected(),
            kafka_reason: self.kafka_reason(text.trim()),
        })
    }

    /// Parses a stored value. Clamps integers, because the key's range may have narrowed since the value was stored.
    pub(crate) fn parse_stored(&self, text: &str) -> Option<Value> {
        let (min, max) = self.bounds();
        let is_integer = matches!(self.kind, ValueType::Short | ValueType::Int | ValueType::Long);
        let nearest = || text.trim().parse().ok().map(|number: i64| Value::Integer(number.clamp(min, max)));
        self.parse(text).ok().or_else(|| nearest().filter(|_| is_integer))
    }

    pub fn default(&self) -> Value {
        match self.default_value {
            DefaultValue::Unset => Value::Unset,
            DefaultValue::Boolean(value) => Value::Boolean(value),
            DefaultValue::Integer(number) => Value::Integer(number),
            DefaultValue::Double(number) => Value::Double(number),
            DefaultValue::Text(text) if self.kind == ValueType::List => Value::List(split_list(text)),
            DefaultValue::Text(text) => Value::Text(text.to_owned()),
        }
    }

    /// Formats the default for a reader who has not selected a topic.
    pub(crate) fn display_default(&self) -> String {
        if self.default_rule.is_some() { "varies".to_owned() } else { self.default().to_string() }
    }

    /// Formats a value for display, hiding passwords.
    pub(crate) fn display_value(&self, value: &Value) -> String {
        match value {
            Value::Text(_) if self.kind == ValueType::Password => HIDDEN.to_owned(),
            value => value.to_string(),
        }
    }

    /// Describes the valid values, as a phrase that follows "expected" in an error message.
    pub(crate) fn describe_expected(&self) -> String {
        let noun = match self.kind {
            ValueType::Boolean => "true or false",
            ValueType::Short | ValueType::Int | ValueType::Long => return self.expected_number(),
            ValueType::Double => "a number",
            ValueType::Text => "text",
            ValueType::Class => "a class name",
            ValueType::List => "a comma-separated list",
            ValueType::Password => "a password",
        };
        let each = if self.kind == ValueType::List { "a comma-separated list of " } else { "" };
        match self.constraint {
            Constraint::Ratio => "a number from 0 to 1".to_owned(),
            Constraint::NotEmpty => format!("{noun}, not empty"),
            Constraint::OneOf(choices) => format!("{each}{}", join_choices(choices)),
            Constraint::Format(description, _) => format!("{each}{description}"),
            Constraint::AtLeast(min) => format!("{noun}, at least {min}"),
            Constraint::Any | Constraint::Within(..) | Constraint::WithinOr(..) => noun.to_owned(),
        }
    }

    pub(crate) fn is_dynamic(&self) -> bool {
        self.scope != Scope::ReadOnly
    }

    /// Builds Kafka's error message for an invalid value, adding the expected format where Kafka omits it.
    fn kafka_reason(&self, text: &str) -> String {
        match (self.kind, self.constraint) {
            (ValueType::Boolean, _) if !BOOLEANS.iter().any(|word| word.eq_ignore_ascii_case(text)) => {
                "Expected value to be either true or false".to_owned()
            }
            (ValueType::Short | ValueType::Int | ValueType::Long, _) => {
                let (min, max) = self.bounds();
                let (type_min, type_max) = self.kind.bounds();
                let number = text.parse().ok().filter(|number| (type_min..=type_max).contains(number));
                match number {
                    Some(number) if number < min => format!("Value must be at least {min}"),
                    Some(_) => format!("Value must be no more than {max}"),
                    None => {
                        let kind = self.kind.to_string().to_uppercase();
                        format!("Not a number of type {kind}; expected {}", self.describe_expected())
                    }
                }
            }
            (ValueType::Double, Constraint::AtLeast(min)) if text.parse::<f64>().is_ok_and(f64::is_finite) => {
                format!("Value must be at least {min}")
            }
            (ValueType::Double, _) => match text.parse::<f64>() {
                Ok(number) if number < 0.0 => "Value must be at least 0".to_owned(),
                Ok(_) => "Value must be no more than 1".to_owned(),
                Err(_) => format!("Not a number of type DOUBLE; expected {}", self.describe_expected()),
            },
            (_, Constraint::OneOf(choices)) => format!("String must be one of: {}", choices.join(", ")),
            _ => format!("expected {}", self.describe_expected()),
        }
    }

    fn parse_value(&self, text: &str) -> Option<Value> {
        match self.kind {
            ValueType::Boolean => self.parse_string(text, BOOLEANS).map(|choice| Value::Boolean(choice == "true")),
            ValueType::Short | ValueType::Int | ValueType::Long => {
                let number = text.parse().ok()?;
                self.is_in_range(number).then_some(Value::Integer(number))
            }
            ValueType::Double => {
                let number: f64 = text.parse().ok()?;
                let is_valid = match self.constraint {
                    Constraint::Ratio => (0.0..=1.0).contains(&number),
                    Constraint::AtLeast(min) => number >= min as f64,
                    _ => true,
                };
                (number.is_finite() && is_valid).then_some(Value::Double(number))
            }
            ValueType::List => {
                let parsed =
                    split_list(text).iter().map(|element| self.parse_string(element, &[])).collect::<Option<_>>()?;
                Some(Value::List(parsed))
            }
            ValueType::Text | ValueType::Class | ValueType::Password => self.parse_string(text, &[]).map(Value::Text),
        }
    }

    /// Validates a string and returns its canonical spelling. A `OneOf` constraint on the key overrides `choices`.
    fn parse_string(&self, text: &str, choices: &[&str]) -> Option<String> {
        let choices = if let Constraint::OneOf(choices) = self.constraint { choices } else { choices };
        let is_valid = match self.constraint {
            Constraint::NotEmpty => !text.is_empty(),
            Constraint::Format(_, test) => test(text),
            _ => true,
        };
        if choices.is_empty() {
            return is_valid.then(|| text.to_owned());
        }
        let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
        choice.filter(|_| is_valid).map(|choice| (*choice).to_owned())
    }

    fn is_in_range(&self, number: i64) -> bool {
        let (min, max) = self.bounds();
        let exception = matches!(self.constraint, Constraint::WithinOr(_, _, extra) if extra == number);
        exception || (min..=max).contains(&number)
    }

    /// Returns the inclusive range allowed by the key's type and constraint.
    pub(super) fn bounds(&self) -> (i64, i64) {
        let (min, max) = self.kind.bounds();
        match self.constraint {
            Constraint::AtLeast(lower) => (lower, max),
            Constraint::Within(lower, upper) | Constraint::WithinOr(lower, upper, _) => (lower, upper),
            _ => (min, max),
        }
    }

    fn expected_number(&self) -> String {
        let (min, max) = self.bounds();
        let (type_min, type_max) = self.kind.bounds();
        let range = match (min == type_min, max == type_max) {
            (true, true) => String::new(),
            (false, true) => format!(", at least {min}"),
            (_, false) => format!(" from {min} to {max}"),
        };
        let exception = if let Constraint::WithinOr(_, _, extra) = self.constraint {
            format!(", or {extra}")
        } else {
            String::new()
        };
        format!("a whole number{range}{exception}")
    }
}

const BOOLEANS: &[&str] = &["true", "false"];

/// The placeholder that is displayed instead of a password.
const HIDDEN: &str = "[hidden]";

/// Splits a comma-separated list. An empty string is an empty list.
fn split_list(text: &str) -> Vec<String> {
    if text.is_empty() { Vec::new() } else { text.split(',').map(|element| element.trim().to_owned()).collect() }
}

/// Joins choices as "a, b or c". An empty string is shown as "nothing".
fn join_choices(choices: &[&str]) -> String {
    let named: Vec<&str> = choices.iter().map(|choice| if choice.is_empty() { "nothing" } else { choice }).collect();
    match named.split_last() {
        Some((last, [])) => (*last).to_owned(),
        Some((last, others)) => format!("{} or {last}", others.join(", ")),
        None => String::new(),
    }
}

impl ValueType {
    fn bounds(self) -> (i64, i64) {
        match self {
            Self::Short => (i64::from(i16::MIN), i64::from(i16::MAX)),
            Self::Int => (i64::from(i32::MIN), INT_MAX),
            _ => (i64::MIN, LONG_MAX),
        }
    }
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Boolean => "boolean",
            Self::Short => "short",
            Self::Int => "int",
            Self::Long => "long",
            Self::Double => "double",
            Self::Text => "string",
            Self::List => "list",
            Self::Class => "class",
            Self::Password => "password",
        })
    }
}

impl Scope {}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::ReadOnly => "read-only",
            Self::PerBroker => "per-broker",
            Self::ClusterWide => "cluster-wide",
            Self::Topic => "topic",
            Self::Group => "group",
        })
    }
}

/// Formats the value as in a properties file. An unset value is empty.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unset => Ok(()),
            Self::Boolean(value) => value.fmt(f),
            Self::Integer(number) => number.fmt(f),
            Self::Double(number) => f.write_str(&format!("{number:?}").replace('e', "E")), // Java's exponent format
            Self::Text(text) => f.write_str(text),
            Self::List(items) => f.write_str(&items.join(",")),
        }
    }
}

impl Serialize for ValueType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Scope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

// Builders for the key tables. A definition starts with the type, name and default, and ends with `doc`.

pub(super) const fn boolean(name: &'static str, default: bool) -> Key {
    new_key(name, ValueType::Boolean, DefaultValue::Boolean(default))
}

pub(super) const fn short(name: &'static str, default: i64) -> Key {
    new_key(name, ValueType::Short, DefaultValue::Integer(default))
}

pub(super) const fn int(name: &'static str, default: i64) -> Key {
    new_key(name, ValueType::Int, DefaultValue::Integer(default))
}

pub(super) const fn long(name: &'static str, default: i64) -> Key {
    new_key(name, ValueType::Long, DefaultValue::Integer(default))
}

pub(super) const fn double(name: &'static str, default: f64) -> Key {
    new_key(name, ValueType::Double, DefaultValue::Double(default))
}

pub(super) const fn text(name: &'static str, default: &'static str) -> Key {
    new_key(name, ValueType::Text, DefaultValue::Text(default))
}

pub(super) const fn list(name: &'static str, default: &'static str) -> Key {
    new_key(name, ValueType::List, DefaultValue::Text(default))
}

pub(super) const fn class(name: &'static str, default: &'static str) -> Key {
    new_key(name, ValueType::Class, DefaultValue::Text(default))
}

/// Defines a key without a default.
pub(super) const fn unset(name: &'static str, kind: ValueType) -> Key {
    new_key(name, kind, DefaultValue::Unset)
}

/// Gives all `keys` the same `scope`, which says where a key is set and whether it can change at runtime.
pub(super) const fn scoped<const N: usize>(scope: Scope, mut keys: [Key; N]) -> [Key; N] {
    let mut index = 0;
    while index < N {
        keys[index].scope = scope;
        index += 1;
    }
    keys
}

const fn new_key(name: &'static str, kind: ValueType, default_value: DefaultValue) -> Key {
    Key {
        name,
        kind,
        default_value,
        default_rule: None,
        kafka_default: None,
        constraint: Constraint::Any,
        scope: Scope::ReadOnly,
        doc: "",
        synonyms: &[],
        bounded_by: [None; 2],
        aliases: &[],
        flag: None,
        ignored: None,
    }
}

impl Key {
    pub(super) const fn doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    pub(super) const fn allow(mut self, constraint: Constraint) -> Self {
        self.constraint = constraint;
        self
    }

    pub(super) const fn at_least(self, lower: i64) -> Self {
        self.allow(Constraint::AtLeast(lower))
    }

    pub(super) const fn one_of(self, choices: &'static [&'static str]) -> Self {
        self.allow(Constraint::OneOf(choices))
    }

    pub(super) const fn default_rule(mut self, rule: &'static str) -> Self {
        self.default_rule = Some(rule);
        self
    }

    /// Records Kafka's default for a key whose default differs in Dohle.
    pub(super) const fn kafka_default(mut self, default_value: &'static str) -> Self {
        self.kafka_default = Some(default_value);
        self
    }

    pub(super) const fn inherits(mut self, synonyms: &'static [Synonym]) -> Self {
        self.synonyms = synonyms;
        self
    }

    /// Sets the server keys that give the lower and upper bound of the value.
    pub(super) const fn between(mut self, lower: Option<&'static str>, upper: Option<&'static str>) -> Self {
        self.bounded_by = [lower, upper];
        self
    }

    pub(super) const fn alias(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    pub(super) const fn flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }

    pub(super) const fn ignored(mut self, reason: IgnoreReason) -> Self {
        self.ignored = Some(reason);
        self
    }
}

/// Declares that a topic or group key takes its default from the server key `name`, which has the same unit.
pub(super) const fn synonym(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

/// Like [`synonym`], for a server key that has a different unit. Its value is multiplied by `factor`. For example,
/// `retention.ms` takes its default from `log.retention.hours` with a factor of 3,600,000.
pub(super) const fn scaled_synonym(name: &'static str, factor: i64) -> Synonym {
    Synonym { name, factor }
}
