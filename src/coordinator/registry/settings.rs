//! The configuration and the mode, of the registry and of each subject.

use serde_json::{Value, json};

use super::context::{Action, Context};
use super::outcome::{Outcome, RegistryEvent, Response, code, fail};
use super::records::{Key, KeyType};
use super::state::Setting;
use crate::coordinator::LogRecord;

/// Maximum size of a record in `_schemas`. A batch with one such record fits the default `max.message.bytes`.
const MAX_REGISTRY_RECORD_BYTES: usize = 990_000;

const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE"];
const MODES: [&str; 4] = ["READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT"];

/// The fields of Confluent's configuration that change what a registration does, and that this registry lacks.
const UNSUPPORTED_FIELDS: [&str; 8] = [
    "alias",
    "compatibilityGroup",
    "compatibilityPolicy",
    "defaultMetadata",
    "defaultRuleSet",
    "overrideMetadata",
    "overrideRuleSet",
    "validateFields",
];

/// Returns the name of the main field of a configuration or a mode, and its default.
fn main_field(keytype: KeyType) -> (&'static str, &'static str) {
    if keytype == KeyType::Config { ("compatibilityLevel", "BACKWARD") } else { ("mode", "READWRITE") }
}

fn is_enabled(value: &Value) -> bool {
    !value.is_null() && *value != false && *value != ""
}

impl Context<'_> {
    /// Returns a field of a subject's configuration or mode, or else of the global one.
    fn inherited(&self, keytype: KeyType, subject: Option<&str>, field: &str) -> Option<&Value> {
        [subject, None].into_iter().find_map(|scope| self.registry.setting(keytype, scope)?.get(field))
    }

    pub(super) fn main_value(&self, keytype: KeyType, subject: Option<&str>) -> &str {
        let (field, default) = main_field(keytype);
        self.inherited(keytype, subject, field).and_then(Value::as_str).unwrap_or(default)
    }

    pub(super) fn mode(&self, subject: Option<&str>) -> &str {
        match self.main_value(KeyType::Mode, None) {
            mode @ "READONLY_OVERRIDE" => mode,
            _ => self.main_value(KeyType::Mode, subject),
        }
    }

    pub(super) fn should_normalize(&self, subject: &str) -> bool {
        self.request.flag("normalize")
            || self.inherited(KeyType::Config, Some(subject), "normalize").is_some_and(|value| *value == true)
    }

    /// Returns a subject's compatibility level. Fails if another registry left a configuration that cannot be followed.
    pub(super) fn level(&self, subject: &str) -> Result<&str, Response> {
        let level = self.main_value(KeyType::Config, Some(subject));
        let is_set = |field: &&str| self.inherited(KeyType::Config, Some(subject), field).is_some_and(is_enabled);
        match UNSUPPORTED_FIELDS.into_iter().find(is_set).or((!LEVELS.contains(&level)).then_some(level)) {
            None => Ok(level),
            Some(name) => fail(
                code::NOT_PERMITTED,
                format!(
                    "The configuration for subject '{subject}' uses '{name}', which this registry does not support. \
                     Delete the subject's or the global configuration, and set it again."
                ),
            ),
        }
    }

    pub(super) fn check_writable(&self, subject: Option<&str>) -> Result<(), Response> {
        if matches!(self.mode(subject), "READWRITE" | "IMPORT") {
            return Ok(());
        }
        let scope = subject.map_or_else(|| "The registry".to_owned(), |name| format!("Subject {name}"));
        fail(code::NOT_PERMITTED, format!("{scope} is in read-only mode"))
    }

    /// Checks that a record is small enough, and that the caller has room for it if it adds an entry.
    pub(super) fn check_size(&self, record: &LogRecord, is_new: bool) -> Result<(), Response> {
        let bytes = record.key.len() + record.value.as_ref().map_or(0, |value| value.len());
        if bytes > MAX_REGISTRY_RECORD_BYTES {
            let message = format!("The record has {bytes} bytes, and the limit is {MAX_REGISTRY_RECORD_BYTES}.");
            return fail(code::SCHEMA_TOO_LARGE, message);
        }
        if is_new && let Err(rejection) = self.registry.ledgers.check(self.caller, bytes) {
            let message = format!("The registry has no room: {rejection}. Delete subjects permanently.");
            return fail(code::NOT_PERMITTED, message);
        }
        Ok(())
    }

    pub(super) fn get_setting(&self, keytype: KeyType) -> Result<Response, Response> {
        let subject = self.request.subject.as_deref();
        self.authorize(Action::Read, subject)?;
        let use_global = self.request.flag("defaultToGlobal");
        let mut setting = self.effective_setting(keytype, use_global)?;
        if keytype == KeyType::Mode && use_global {
            setting.insert("mode".to_owned(), self.mode(subject).into());
        }
        Ok(Response::json(&setting))
    }

    /// Returns the setting in the path with its main field filled in. `use_global` adds the global setting's fields.
    fn effective_setting(&self, keytype: KeyType, use_global: bool) -> Result<Setting, Response> {
        let subject = self.request.subject.as_deref();
        let own = self.registry.setting(keytype, subject);
        if let Some(subject) = subject
            && own.is_none()
            && !use_global
        {
            let (code, name) = match keytype {
                KeyType::Config => (code::CONFIG_NOT_FOUND, "compatibility"),
                _ => (code::MODE_NOT_FOUND, "mode"),
            };
            return fail(code, format!("Subject '{subject}' does not have subject-level {name} configured"));
        }
        let global = self.registry.setting(keytype, None).filter(|_| use_global);
        let mut setting: Setting = global.into_iter().chain(own).flat_map(Setting::clone).collect();
        setting.insert(main_field(keytype).0.to_owned(), self.main_value(keytype, subject).into());
        Ok(setting)
    }

    /// Changes the fields that the request contains, and keeps the others.
    pub(super) fn set_config(&self) -> Result<Outcome, Response> {
        let subject = self.request.subject.as_deref();
        self.authorize(Action::Configure, subject)?;
        let mut config = self.registry.setting(KeyType::Config, subject).cloned().unwrap_or_default();
        let mut accepted = Setting::new();
        for (name, value) in self.body::<Setting>()?.into_iter().filter(|(_, value)| !value.is_null()) {
            let (field, value) = match &*name {
                "compatibility" | "compatibilityLevel" => match find_name(&LEVELS, &value) {
                    Some(level) => ("compatibilityLevel", level.into()),
                    None => {
                        let levels = "none, backward, forward, full, backward_transitive, forward_transitive, and \
                                      full_transitive";
                        let message = format!("Invalid compatibility level. Valid values are {levels}");
                        return fail(code::INVALID_CONFIG, message);
                    }
                },
                "normalize" if value.is_boolean() => ("normalize", value),
                _ if !is_enabled(&value) => {
                    config.remove(&name);
                    continue;
                }
                _ => {
                    return fail(
                        code::INVALID_CONFIG,
                        format!("This registry does not support this '{name}' setting."),
                    );
                }
            };
            config.insert(field.to_owned(), value.clone());
            accepted.insert(name, value);
        }
        self.check_writable(subject)?;
        // Karapace cannot read a configuration without a level.
        config.entry("compatibilityLevel").or_insert_with(|| self.main_value(KeyType::Config, subject).into());
        self.put_setting(KeyType::Config, config, Response::json(&accepted))
    }

    pub(super) fn set_mode(&self) -> Result<Outcome, Response> {
        let subject = self.request.subject.as_deref();
        self.authorize(Action::Configure, subject)?;
        let Some(mode) = self.body::<Setting>()?.get("mode").and_then(|value| find_name(&MODES, value)) else {
            return fail(code::INVALID_MODE, format!("Invalid mode. Valid values are {}.", MODES.join(", ")));
        };
        if mode == "IMPORT" && self.mode(subject) != mode && !self.request.flag("force") {
            let is_live = |name| self.registry.live_versions(name).next().is_some();
            if subject.map_or_else(|| self.registry.subjects("").any(is_live), is_live) {
                return fail(code::NOT_PERMITTED, "Cannot import since found existing subjects");
            }
        }
        let setting = Setting::from_iter([("mode".to_owned(), mode.into())]);
        self.put_setting(KeyType::Mode, setting, Response::json(&json!({ "mode": mode })))
    }

    fn put_setting(&self, keytype: KeyType, mut setting: Setting, response: Response) -> Result<Outcome, Response> {
        let subject = self.request.subject.as_deref();
        let event = self.setting_event(keytype, Some(Value::Object(setting.clone()).to_string()));
        setting.extend(subject.map(|name| ("subject".to_owned(), name.into())));

        // A setting costs the same whatever its value, so a change leaves it with its owner.
        let key = Key::new(keytype, subject);
        let existing_owner = self.registry.setting_owner(&key);
        let record = key.owned_record(&setting, existing_owner.unwrap_or(self.caller));
        self.check_size(&record, subject.is_some() && existing_owner.is_none())?;
        Ok(Outcome { response, records: vec![record], event: Some(event) })
    }

    /// Removes a setting, and responds with its last value.
    pub(super) fn delete_setting(&self, keytype: KeyType) -> Result<Outcome, Response> {
        let subject = self.request.subject.as_deref();
        self.authorize(Action::Configure, subject)?;
        let Ok(old) = self.effective_setting(keytype, false) else {
            return fail(code::SUBJECT_NOT_FOUND, format!("Subject '{}' not found.", subject.unwrap_or_default()));
        };
        if keytype == KeyType::Config {
            self.check_writable(subject)?;
        }
        let records = self.registry.tombstones(&Key::new(keytype, subject));
        let event = (!records.is_empty()).then(|| self.setting_event(keytype, None));
        Ok(Outcome { response: Response::json(&old), records, event })
    }

    fn setting_event(&self, keytype: KeyType, value: Option<String>) -> RegistryEvent {
        let setting = if keytype == KeyType::Config { "config" } else { "mode" };
        RegistryEvent::Configured { subject: self.request.subject.clone(), setting, value }
    }
}

fn find_name(names: &[&'static str], value: &Value) -> Option<&'static str> {
    let text = value.as_str()?;
    names.iter().copied().find(|name| name.eq_ignore_ascii_case(text))
}
