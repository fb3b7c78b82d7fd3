//! Builds and validates the SASL settings of a listener.
//!
//! Each key is looked up as `listener.name.<listener>.<mechanism>.<key>`, then as `listener.name.<listener>.<key>`, and
//! then without a prefix.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;

use super::jaas;
use super::key::Value;
use super::key_name::{KeyName, key};
use super::listener::{ListenerConfig, Protocol, parse_listener};
use super::load::{ResolvedConfig, Setting};
use super::problem::Problem;

const JAAS: KeyName<String> = key!("sasl.jaas.config");
const MECHANISMS: KeyName<Vec<String>> = key!("sasl.enabled.mechanisms");
const JWKS_URL: KeyName<String> = key!("sasl.oauthbearer.jwks.endpoint.url");

/// Kafka's own login modules. Any other module is a plugin, whose checks Dohle would skip.
const LOGIN_MODULES: [&str; 3] = [
    "org.apache.kafka.common.security.plain.PlainLoginModule",
    "org.apache.kafka.common.security.scram.ScramLoginModule",
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
];

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SaslMechanism {
    Plain,
    ScramSha256,
    ScramSha512,
    OauthBearer,
}

/// The SASL settings of one listener. The default enables no mechanism.
#[derive(Default)]
pub(crate) struct SaslConfig {
    /// The enabled mechanisms, each with the longest session that it allows, if there is a limit.
    pub mechanisms: Vec<(SaslMechanism, Option<Duration>)>,
    /// The passwords for PLAIN, by user. If there are none, PLAIN checks passwords against the SCRAM credentials.
    pub plain_users: BTreeMap<String, String>,
    /// The settings of OAUTHBEARER, if it is enabled.
    pub oauth: Option<(KeySource, TokenRules)>,
}

/// Where and how often to fetch the keys that verify tokens.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeySource {
    pub location: KeyLocation,
    /// The `ssl.*` options of the JAAS configuration. As in Kafka, they configure the download.
    pub tls_options: BTreeMap<String, String>,
    pub refresh: Duration,
    pub min_backoff: Duration,
    pub max_backoff: Duration,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum KeyLocation {
    File(PathBuf),
    Https(Uri),
}

/// The requirements for the claims of a token.
#[derive(Clone, Debug)]
pub struct TokenRules {
    pub issuer: Option<String>,
    pub audiences: Vec<String>,
    /// The claim that holds the user name.
    pub user_claim: String,
    pub clock_skew_ms: i64,
}

impl SaslMechanism {
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OauthBearer].into_iter().find(|it| it.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

impl SaslConfig {
    pub fn for_listener(settings: &ResolvedConfig, listener: &str) -> Result<Self, Problem> {
        let lookup = Lookup { settings, listener, mechanism: None };
        let mut config = Self::default();
        for mechanism in lookup.list(MECHANISMS).iter().filter_map(|name| SaslMechanism::from_name(name)) {
            let lookup = Lookup { mechanism: Some(mechanism), ..lookup };
            let max_session = lookup.millis(key!("connections.max.reauth.ms"));
            config.mechanisms.push((mechanism, (!max_session.is_zero()).then_some(max_session)));
            let options = lookup.jaas_options()?;
            match mechanism {
                SaslMechanism::Plain => {
                    let to_user = |(name, password): (String, _)| Some((name.strip_prefix("user_")?.into(), password));
                    config.plain_users = options.into_iter().filter_map(to_user).collect();
                }
                SaslMechanism::OauthBearer => config.oauth = Some((lookup.key_source(options)?, lookup.token_rules())),
                SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => {}
            }
        }
        if config.mechanisms.is_empty() {
            return Err(lookup.error(MECHANISMS, "is empty, so no client could log in; list at least one mechanism"));
        }
        Ok(config)
    }
}

/// Returns an error for each SASL listener whose settings are invalid. `is_secure` turns on SASL for `PLAINTEXT`.
pub(super) fn validate(settings: &ResolvedConfig, listeners: &[ListenerConfig], is_secure: bool) -> Vec<Problem> {
    let uses_sasl = |listener: &&ListenerConfig| match listener.protocol {
        Protocol::SaslPlaintext | Protocol::SaslSsl => true,
        Protocol::Plaintext => is_secure,
        Protocol::Ssl => false,
    };
    listeners.iter().filter(uses_sasl).filter_map(|it| SaslConfig::for_listener(settings, &it.name).err()).collect()
}

/// Returns the names of all configured listeners.
pub(crate) fn listener_names(settings: &ResolvedConfig) -> impl Iterator<Item = String> {
    settings.list(key!("listeners")).iter().filter_map(|text| Some(parse_listener(text, "PLAINTEXT")?.0))
}

/// Reads the settings of one listener, and optionally of one of its mechanisms.
#[derive(Clone, Copy)]
struct Lookup<'a> {
    settings: &'a ResolvedConfig,
    listener: &'a str,
    mechanism: Option<SaslMechanism>,
}

impl<'a> Lookup<'a> {
    fn setting<T>(self, key: KeyName<T>) -> &'a Setting {
        self.settings.for_listener(self.listener, self.mechanism.map(SaslMechanism::name), key)
    }

    fn text(self, key: KeyName<String>) -> Option<&'a str> {
        if let Value::Text(text) = &self.setting(key).value { Some(text) } else { None }
    }

    fn list(self, key: KeyName<Vec<String>>) -> &'a [String] {
        if let Value::List(elements) = &self.setting(key).value { elements } else { &[] }
    }

    fn number(self, key: KeyName<i64>) -> i64 {
        if let Value::Integer(number) = self.setting(key).value { number.max(0) } else { 0 }
    }

    fn millis(self, key: KeyName<i64>) -> Duration {
        Duration::from_millis(self.number(key).unsigned_abs())
    }

    fn error<T>(self, key: KeyName<T>, text: &str) -> Problem {
        Problem::error(self.setting(key).origin.clone(), format!("{key} of listener {} {text}", self.listener))
    }

    fn jaas_options(self) -> Result<BTreeMap<String, String>, Problem> {
        let Some(text) = self.text(JAAS) else { return Ok(BTreeMap::new()) };
        let config = jaas::parse(text).map_err(|error| self.error(JAAS, &format!("is invalid: {error}")))?;
        if !LOGIN_MODULES.contains(&config.module.as_str()) {
            let known = LOGIN_MODULES.join(", ");
            return Err(self.error(JAAS, &format!("names a login module that Dohle cannot load; use one of {known}")));
        }
        Ok(config.options)
    }

    fn key_source(self, mut tls_options: BTreeMap<String, String>) -> Result<KeySource, Problem> {
        let Some(url) = self.text(JWKS_URL) else {
            let text = format!("enables OAUTHBEARER, but unsigned tokens are not supported; set {JWKS_URL}");
            return Err(Self { mechanism: None, ..self }.error(MECHANISMS, &text));
        };
        let location = KeyLocation::parse(url)
            .ok_or_else(|| self.error(JWKS_URL, "is invalid: expected https://HOST/PATH or file:///PATH"))?;
        tls_options.retain(|name, _| name.starts_with("ssl."));
        Ok(KeySource {
            location,
            tls_options,
            refresh: self.millis(key!("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
            min_backoff: self.millis(key!("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms")),
            max_backoff: self.millis(key!("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms")),
        })
    }

    fn token_rules(self) -> TokenRules {
        TokenRules {
            issuer: self.text(key!("sasl.oauthbearer.expected.issuer")).map(str::to_owned),
            audiences: self.list(key!("sasl.oauthbearer.expected.audience")).to_vec(),
            user_claim: self.text(key!("sasl.oauthbearer.sub.claim.name")).unwrap_or("sub").to_owned(),
            clock_skew_ms: self.number(key!("sasl.oauthbearer.clock.skew.seconds")) * 1000,
        }
    }
}

impl KeyLocation {
    /// Parses a URL. Plain HTTP is rejected, because anyone on the network path could then supply keys.
    fn parse(url: &str) -> Option<Self> {
        if let Some(path) = url.strip_prefix("file://").or_else(|| url.strip_prefix("file:")) {
            return path.starts_with('/').then(|| Self::File(path.into()));
        }
        let uri: Uri = url.parse().ok()?;
        (uri.scheme_str() == Some("https") && !uri.authority()?.as_str().contains('@')).then_some(Self::Https(uri))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigFile, NodeConfig, load};

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

    #[test]
    fn the_most_specific_key_applies() {
        let text = format!(
            "connections.max.reauth.ms=1\nlistener.name.out.connections.max.reauth.ms=2\n\
             listener.name.out.plain.connections.max.reauth.ms=3\n\
             listener.name.out.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n\
             listener.name.out.plain.sasl.jaas.config={PLAIN} username=\"broker\" user_alice=\"a\";\n"
        );
        let (settings, problems) = load(Some(ConfigFile { name: "test", text: &text }), [], &[]);
        assert_eq!(problems, []);
        let [inside, outside] = ["IN", "OUT"].map(|name| SaslConfig::for_listener(&settings, name).unwrap());
        let [one, two, three] = [1, 2, 3].map(|ms| Some(Duration::from_millis(ms)));
        assert_eq!(inside.mechanisms, [(SaslMechanism::ScramSha256, one), (SaslMechanism::ScramSha512, one)]);
        assert_eq!(outside.mechanisms, [(SaslMechanism::Plain, three), (SaslMechanism::ScramSha512, two)]);
        assert!(inside.plain_users.is_empty(), "users belong to one listener");
        assert_eq!(outside.plain_users, [("alice".to_owned(), "a".to_owned())].into());
    }

    #[test]
    fn unsafe_and_unsupported_settings_stop_the_node_without_revealing_secrets() {
        let errors = |settings: &str| {
            let text = format!("listeners=SASL_PLAINTEXT://127.0.0.1:9092\n{settings}\n");
            let (_, problems) = NodeConfig::load(Some(ConfigFile { name: "test", text: &text }), [], &[]);
            let errors = problems.iter().filter(|problem| problem.level == crate::config::Level::Error);
            errors.map(ToString::to_string).collect::<String>()
        };
        let oauth = "sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url";
        let handler = "listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class";
        for (settings, expected) in [
            ("sasl.enabled.mechanisms=GSSAPI".to_owned(), "GSSAPI"),
            ("sasl.enabled.mechanisms=".to_owned(), "sasl.enabled.mechanisms"),
            ("sasl.enabled.mechanisms=OAUTHBEARER".to_owned(), "unsigned tokens are not supported"),
            (format!("{oauth}=http://issuer/keys"), "expected https://"),
            (format!("{oauth}=https://me:hunter2@issuer/keys"), "expected https://"),
            (format!("sasl.jaas.config={PLAIN} user_a=\"hunter2\""), "semicolon is missing"),
            ("sasl.jaas.config=com.example.Ldap required key=hunter2;".to_owned(), "cannot load"),
            (format!("{handler}=com.example.Handler"), "cannot load Java classes"),
            ("principal.builder.class=com.example.Builder".to_owned(), "cannot load Java classes"),
            ("sasl.oauthbearer.jwt.validator.class=com.example.Validator".to_owned(), "cannot load Java classes"),
            ("delegation.token.secret.key=hunter2".to_owned(), "delegation tokens are not supported"),
        ] {
            let errors = errors(&settings);
            assert!(errors.contains(expected) && !errors.contains("hunter2"), "{settings}: {errors}");
        }
        let kafkas = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
        assert_eq!(errors(&format!("{oauth}=https://issuer/keys\n{handler}={kafkas}")), "");
    }
}
