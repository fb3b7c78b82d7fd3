//! Builds the files that a node contributes to a debug bundle.
//!
//! Operators send bundles to other people, so no file may contain a secret or a record. Each file is built from values
//! in memory, and none is copied from the disk, where the secret file and the key stores are.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use serde_json::json;
use tonic::Status;
use tower::ServiceExt;

use crate::admin::handle::NodeHandle;
use crate::base::clock::WallClock;
use crate::base::quote::excerpt;
use crate::config::{Key, ResolvedConfig, ValueType, table};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::telemetry::{Condition, Health, LogLevel, RECENT_DEBUG_LOG, RECENT_LOG};

/// The size at which a file is cut off. Only the metrics and the dynamic settings of a huge cluster can reach it.
pub(super) const MAX_FILE_BYTES: usize = 16 * 1024 * 1024;

const HIDDEN: &str = "[hidden]";

/// The files that `ReadDebugFileRequest` describes.
#[derive(Clone, Copy)]
pub(super) enum DebugFile {
    Health,
    Log,
    DebugLog,
    Metrics,
    StartupSettings,
    DynamicSettings,
}

impl DebugFile {
    pub fn from_name(name: &str) -> Result<Self, Status> {
        match name {
            "health.json" => Ok(Self::Health),
            "log.jsonl" => Ok(Self::Log),
            "debug-log.jsonl" => Ok(Self::DebugLog),
            "metrics.txt" => Ok(Self::Metrics),
            "startup-settings.jsonl" => Ok(Self::StartupSettings),
            "dynamic-settings.jsonl" => Ok(Self::DynamicSettings),
            _ => Err(Status::invalid_argument(format!("there is no debug file named \"{}\"", excerpt(name)))),
        }
    }
}

/// The parts of the node that the files describe.
pub(super) struct Sources {
    pub node: NodeHandle,
    pub health: Health,
    /// The route of `/metrics`. Going through it shares the cache and the limit of Prometheus's scrapes.
    pub metrics: Router,
    pub clock: Arc<dyn WallClock>,
    pub settings: OnceLock<ResolvedConfig>,
}

impl Sources {
    /// Returns the text of a file. Only the dynamic settings need a node that has joined its cluster.
    pub async fn build(&self, file: DebugFile) -> Result<String, Status> {
        match file {
            DebugFile::Health => Ok(self.describe_health()),
            DebugFile::Log => Ok(RECENT_LOG.read()),
            DebugFile::DebugLog => Ok(RECENT_DEBUG_LOG.read()),
            DebugFile::Metrics => self.scrape().await,
            DebugFile::StartupSettings => {
                let starting = || Status::unavailable("the node has not loaded its settings yet");
                self.settings.get().map(list_startup_settings).ok_or_else(starting)
            }
            DebugFile::DynamicSettings => self.node.image().map(|image| list_dynamic_settings(&image)),
        }
    }

    fn describe_health(&self) -> String {
        let unmet: Vec<&str> = self.health.missing().into_iter().map(Condition::name).collect();
        let health = json!({
            "node_id": self.node.state().ok().map(|state| state.services.node.0),
            "version": env!("CARGO_PKG_VERSION"),
            "time": self.clock.now().to_rfc3339(),
            "log_level": LogLevel::current().map(LogLevel::name),
            "applied_index": self.node.image().ok().map(|image| image.applied().0),
            "missing": unmet,
            "degraded": self.health.degraded(),
        });
        format!("{health:#}\n")
    }

    async fn scrape(&self) -> Result<String, Status> {
        let request = http::Request::get("/metrics").body(Body::empty()).expect("/metrics should be a valid URI");
        let Ok(response) = self.metrics.clone().oneshot(request).await;
        if !response.status().is_success() {
            return Err(Status::unavailable(format!("/metrics responded with {}", response.status())));
        }

        // The body is already in memory, so a limit would save nothing.
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|error| Status::internal(error.to_string()))?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

fn list_startup_settings(settings: &ResolvedConfig) -> String {
    let mut text = String::new();
    for (name, setting) in settings.iter() {
        let value = setting.value.to_string();
        let shown = hide_secret(Some(setting.key), &value);
        let line = json!({ "key": name, "value": shown, "set_by": setting.origin.to_string() });
        text.push_str(&format!("{line}\n"));
    }
    text
}

fn list_dynamic_settings(image: &Image) -> String {
    let mut text = String::new();
    for scope in image.configs().scopes() {
        let owner = match &scope {
            ConfigScope::Cluster => "cluster".to_owned(),
            ConfigScope::Node(node) => format!("node {node}"),
            ConfigScope::Group(group) => format!("group {group}"),
            ConfigScope::Topic(id) => match image.topics().get(*id) {
                Some(topic) => format!("topic {}", topic.name),
                None => format!("deleted topic {id}"),
            },
        };
        for (name, value) in image.configs().entries(&scope) {
            let key = match &scope {
                ConfigScope::Cluster | ConfigScope::Node(_) => table::server_key(name),
                ConfigScope::Group(_) => table::group_key(name),
                ConfigScope::Topic(_) => table::topic_key(name),
            };
            let line = json!({ "owner": owner, "key": name, "value": hide_secret(key, value) });
            text.push_str(&format!("{line}\n"));
        }
        if text.len() > MAX_FILE_BYTES {
            break;
        }
    }
    text
}

/// Returns a setting's value, or a placeholder if the value may contain a secret.
fn hide_secret<'a>(key: Option<&Key>, value: &'a str) -> &'a str {
    // A key that this release does not know could be a password.
    let is_password = key.is_none_or(|key| key.kind == ValueType::Password);

    // A URL can have a password before its host, or a token in its query.
    let is_url_with_secret = value.contains("://") && value.contains(['@', '?']);
    if !value.is_empty() && (is_password || is_url_with_secret) { HIDDEN } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_unknown_keys_and_urls_with_credentials_are_hidden() {
        let url = "sasl.oauthbearer.jwks.endpoint.url";
        for (name, value, is_hidden) in [
            ("ssl.key.password", "secret", true),
            ("ssl.key.password", "", false),
            ("listener.name.internal.plain.sasl.jaas.config", "secret", true),
            ("plugin.token", "secret", true),
            (url, "https://app:secret@example.com/keys", true),
            (url, "https://example.com/keys?token=secret", true),
            (url, "https://example.com/keys", false),
            ("controller.quorum.voters", "1@node-1:9093", false),
        ] {
            let expected = if is_hidden { HIDDEN } else { value };
            assert_eq!(hide_secret(table::server_key(name), value), expected, "{name}");
        }
    }
}
