//! Decides which of a source topic's settings are copied. Performs no I/O.
//!
//! The source reports effective values, which include the defaults of its brokers. A value becomes a setting of the
//! topic here if the source's topic sets it, or if it differs from Dohle's default. The settings in [`ALWAYS_COPIED`]
//! are copied in any case, because this cluster's brokers may have defaults of their own.

use std::collections::{BTreeMap, BTreeSet};

use super::not_copied::NotCopied;
use crate::base::error::HintedError;
use crate::base::quote::excerpt;
use crate::config::table::topic_key;
use crate::config::{Value, ignore_reason};
use crate::kafka_wire::messages::describe_configs::DescribeConfigsResourceResult;
use crate::metadata::configs::{REMOTE_STORAGE_ENABLE, is_true};
use crate::metadata::mirrors::is_copied_setting;

/// The settings that decide which records a topic keeps, and in which form it accepts them.
const ALWAYS_COPIED: [&str; 8] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// The settings that the source must report. With a guessed value, the copy could delete records that the source keeps.
const REQUIRED: [&str; 2] = ["cleanup.policy", "retention.ms"];

/// The values of `config_source` for a topic's own setting, and for a default that no operator has changed.
const SET_ON_TOPIC: i8 = 1;
const BUILT_IN_DEFAULT: i8 = 5;

/// The longest value that is copied. All copied settings are numbers or a few words.
const MAX_VALUE_BYTES: usize = 64;

/// The number of different settings that are reported as not copied. The source chooses their names.
const MAX_OMITTED_KEYS: usize = 100;

const TIERED_STORAGE: &str = "each cluster has its own store. Until you set it on the copy, the source's remote \
                              records take space on the brokers' disks, which is more than the source reports";

/// The treatment of one setting.
#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    Copy(String),
    /// Dohle's range is narrower than the source's, so the nearest valid value is used.
    Adjust(String),
    /// The setting has its default, or depends on one that is reported.
    Skip,
    Omit(&'static str),
    Invalid,
}

/// The settings that were not copied exactly, each with the reason. Many topics often share one.
#[derive(Default)]
pub(crate) struct OmittedSettings(BTreeMap<String, Omission>);

struct Omission {
    first_topic: String,
    topics: usize,
    reason: String,
}

impl OmittedSettings {
    fn add(&mut self, topic: &str, key: &str, reason: &str) {
        let key = excerpt(key).to_string();
        if let Some(omission) = self.0.get_mut(&key) {
            omission.topics += 1;
        } else if self.0.len() < MAX_OMITTED_KEYS {
            self.0.insert(key, Omission { first_topic: topic.to_owned(), topics: 1, reason: reason.to_owned() });
        }
    }

    pub(crate) fn list(&self) -> Vec<NotCopied> {
        let describe = |(key, omission): (&String, &Omission)| {
            let name = match omission.topics {
                1 => format!("setting {key} of topic {}", omission.first_topic),
                count => format!("setting {key} of {count} topics, such as {}", omission.first_topic),
            };
            NotCopied::note(&name, &omission.reason)
        };
        self.0.iter().map(describe).collect()
    }
}

/// Returns the settings for the copy of `topic`, and adds the others to `omitted`. Fails if the topic must not be
/// created with what the source has reported.
pub(crate) fn choose_settings(
    topic: &str,
    reported: &[DescribeConfigsResourceResult],
    omitted: &mut OmittedSettings,
) -> Result<BTreeMap<String, String>, HintedError> {
    let mut settings = BTreeMap::new();
    for setting in reported {
        let name = setting.name.as_str();
        let Some(value) = setting.value.as_deref() else { continue };
        match classify(name, value, setting.config_source) {
            Verdict::Copy(copied) => {
                settings.insert(name.to_owned(), copied);
            }
            Verdict::Adjust(nearest) => {
                omitted.add(topic, name, &format!("{value} is outside Dohle's range, so {nearest} is used"));
                settings.insert(name.to_owned(), nearest);
            }
            Verdict::Skip => {}
            Verdict::Omit(reason) => omitted.add(topic, name, reason),
            Verdict::Invalid if ALWAYS_COPIED.contains(&name) => {
                return Err(HintedError::new(format!("Dohle does not support {name}={}", excerpt(value))));
            }
            Verdict::Invalid => omitted.add(topic, name, &format!("Dohle does not support {}", excerpt(value))),
        }
    }
    match REQUIRED.into_iter().find(|key| !settings.contains_key(*key)) {
        Some(key) => Err(HintedError::new(format!("the source does not report its {key}"))),
        None => Ok(settings),
    }
}

fn classify(name: &str, text: &str, config_source: i8) -> Verdict {
    if name == REMOTE_STORAGE_ENABLE && is_true(text) {
        return Verdict::Omit(TIERED_STORAGE);
    }
    if ["remote.", "dohle.remote.", "local.retention."].into_iter().any(|prefix| name.starts_with(prefix)) {
        return Verdict::Skip;
    }
    let omit_if =
        |is_changed: bool, reason: &'static str| if is_changed { Verdict::Omit(reason) } else { Verdict::Skip };
    let Some(key) = topic_key(name) else {
        return omit_if(config_source != BUILT_IN_DEFAULT, "Dohle has no such setting");
    };
    let is_set_on_topic = config_source == SET_ON_TOPIC;
    if !is_copied_setting(name) {
        return omit_if(is_set_on_topic, "each cluster has its own value");
    }
    if text.len() > MAX_VALUE_BYTES {
        return Verdict::Invalid;
    }
    let Ok(mut value) = key.parse(text) else {
        return key.parse_stored(text).map_or(Verdict::Invalid, |nearest| Verdict::Adjust(nearest.to_string()));
    };

    // The controller stores a list without its duplicates, and the stored value must not seem to differ.
    if let Value::List(items) = &mut value {
        let mut seen = BTreeSet::new();
        items.retain(|item| seen.insert(item.to_ascii_lowercase()));
    }
    if ALWAYS_COPIED.contains(&name) {
        return Verdict::Copy(value.to_string());
    }
    let is_default = value == key.default();
    match ignore_reason(name) {
        Some(_) => omit_if(!is_default, "it has no effect in Dohle"),
        None if is_default && !is_set_on_topic => Verdict::Skip,
        None => Verdict::Copy(value.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET_ON_BROKER: i8 = 4;

    fn report(settings: &[(&str, &str)]) -> Vec<DescribeConfigsResourceResult> {
        let entry = |(name, value): &(&str, &str)| DescribeConfigsResourceResult {
            name: (*name).into(),
            value: Some((*value).into()),
            config_source: SET_ON_TOPIC,
            ..Default::default()
        };
        settings.iter().map(entry).collect()
    }

    #[test]
    fn each_setting_gets_its_verdict() {
        let copy = |value: &str| Verdict::Copy(value.to_owned());
        let cases = [
            ("retention.ms", "604800000", BUILT_IN_DEFAULT, copy("604800000")),
            ("retention.ms", "-1", SET_ON_BROKER, copy("-1")),
            ("cleanup.policy", "compact, delete, compact", SET_ON_TOPIC, copy("compact,delete")),
            ("cleanup.policy", "archive", SET_ON_TOPIC, Verdict::Invalid),
            ("segment.bytes", "1073741824", SET_ON_BROKER, Verdict::Skip),
            ("segment.bytes", "1073741824", SET_ON_TOPIC, copy("1073741824")),
            ("segment.bytes", "1000", SET_ON_TOPIC, Verdict::Adjust("1048576".to_owned())),
            // This is the default of Kafka 3, but not of Dohle.
            ("message.timestamp.after.max.ms", "9223372036854775807", BUILT_IN_DEFAULT, copy("9223372036854775807")),
            ("min.insync.replicas", "2", SET_ON_BROKER, Verdict::Skip),
            ("min.insync.replicas", "2", SET_ON_TOPIC, Verdict::Omit("each cluster has its own value")),
            ("internal.segment.bytes", "2000", SET_ON_TOPIC, Verdict::Omit("each cluster has its own value")),
            ("message.format.version", "3.0-IV1", BUILT_IN_DEFAULT, Verdict::Skip),
            ("message.format.version", "2.8", SET_ON_BROKER, Verdict::Omit("Dohle has no such setting")),
            ("remote.storage.enable", "false", BUILT_IN_DEFAULT, Verdict::Skip),
            ("remote.storage.enable", "true", SET_ON_TOPIC, Verdict::Omit(TIERED_STORAGE)),
            ("local.retention.ms", "1000", SET_ON_TOPIC, Verdict::Skip),
            ("dohle.remote.roll.ms", "1000", SET_ON_TOPIC, Verdict::Skip),
        ];
        for (name, value, config_source, expected) in cases {
            assert_eq!(classify(name, value, config_source), expected, "{name}={value} from source {config_source}");
        }
    }

    #[test]
    fn the_controller_accepts_the_settings_that_are_always_copied() {
        for key in ALWAYS_COPIED {
            assert!(is_copied_setting(key) && topic_key(key).is_some(), "{key}");
        }
    }

    #[test]
    fn a_topic_whose_retention_is_unknown_is_refused() {
        let error_for = |settings: &[(&str, &str)]| {
            choose_settings("t", &report(settings), &mut OmittedSettings::default()).unwrap_err().message
        };
        assert_eq!(error_for(&[]), "the source does not report its cleanup.policy");
        assert_eq!(error_for(&[("cleanup.policy", "delete")]), "the source does not report its retention.ms");
        let invalid = [("cleanup.policy", "delete"), ("retention.ms", "1"), ("retention.bytes", "lots")];
        assert_eq!(error_for(&invalid), "Dohle does not support retention.bytes=lots");
    }

    #[test]
    fn an_omitted_setting_is_listed_once_for_all_topics() {
        let reported = report(&[("cleanup.policy", "delete"), ("retention.ms", "1"), ("vendor.feature", "on")]);
        let mut omitted = OmittedSettings::default();
        for topic in ["a", "b"] {
            assert_eq!(choose_settings(topic, &reported, &mut omitted).unwrap().len(), 2);
        }
        let expected = NotCopied::note("setting vendor.feature of 2 topics, such as a", "Dohle has no such setting");
        assert_eq!(omitted.list(), [expected]);
    }
}
