//! Finds the credentials of a command: in the file that `--command-config` names, or in a local node's data directory.
//!
//! Nothing tells a command which data directory belongs to the server that it connects to, so it tries each one. This
//! is safe because a server must prove its identity through TLS before it receives any of these credentials.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tokio::time::timeout;

use crate::base::World;
use crate::base::error::HintedError;
use crate::client::ClientSecurity;
use crate::config::{ConfigFile, NodeConfig, parse_properties};
use crate::host;
use crate::tls::token::TOKEN_FILE;

/// How long an admin command waits for a connection. A machine that is down would otherwise block it for minutes.
pub(crate) const ADMIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const COMMAND_CONFIG_ENV_VAR: &str = "DOHLE_COMMAND_CONFIG";
const CLIENT_PROPERTIES_FILE: &str = "client.properties";
/// The configuration file and the working directory of a node that was installed from a package.
const PACKAGE_CONFIG: &str = "/etc/dohle/server.properties";
const PACKAGE_DIR: &str = "/var/lib/dohle";

#[derive(Args, Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct CredentialArgs {
    /// Java client.properties file with TLS and SASL settings [env: DOHLE_COMMAND_CONFIG] [default: the credentials in
    /// a local node's data directory]
    #[arg(long, global = true, value_name = "FILE")]
    command_config: Option<PathBuf>,
    #[arg(skip)]
    ignores_environment: bool,
}

/// The settings from a `client.properties` file.
#[derive(Clone)]
pub(crate) struct ClientProperties {
    pub path: PathBuf,
    pub security: ClientSecurity,
}

/// The credentials in the data directories of this machine, in the order in which to try them.
#[derive(Default)]
pub(crate) struct LocalCredentials {
    pub tokens: Vec<String>,
    /// Only files that use TLS.
    pub properties: Vec<ClientProperties>,
    /// The files that could not be used, each with the reason.
    pub problems: Vec<HintedError>,
}

impl CredentialArgs {
    /// Uses `file` or else the local credentials, but never the file that the environment names.
    pub fn only_from(file: Option<PathBuf>) -> Self {
        Self { command_config: file, ignores_environment: true }
    }

    /// Reads the file that the flag or the environment names, if any. An empty variable counts as unset.
    pub fn explicit(&self, world: &World) -> Result<Option<ClientProperties>, HintedError> {
        let variable = host::environment().find(|(name, value)| name == COMMAND_CONFIG_ENV_VAR && !value.is_empty());
        let variable = variable.filter(|_| !self.ignores_environment);
        let Some(path) = self.command_config.clone().or(variable.map(|(_, value)| value.into())) else {
            return Ok(None);
        };
        let missing = || HintedError::new(format!("{} does not exist", path.display()));
        let properties = read_properties(world, &path).and_then(|found| found.ok_or_else(missing));
        let hint = format!("--command-config and {COMMAND_CONFIG_ENV_VAR} take a Java client.properties file");
        properties.map(Some).map_err(|problem| problem.with_hint(hint))
    }

    /// Returns the explicit settings, or else local ones that a broker accepts, or else those for plaintext.
    pub async fn for_brokers(&self, world: &World, brokers: &[String]) -> Result<ClientSecurity, HintedError> {
        if let Some(explicit) = self.explicit(world)? {
            return Ok(explicit.security);
        }
        for ClientProperties { security, .. } in LocalCredentials::find(world).properties {
            for address in brokers {
                let connect = Box::pin(security.connect(&*world.network, address));
                if matches!(timeout(ADMIN_CONNECT_TIMEOUT, connect).await, Ok(Ok(_))) {
                    return Ok(security);
                }
            }
        }
        Ok(ClientSecurity::default())
    }
}

impl LocalCredentials {
    pub fn find(world: &World) -> Self {
        let mut found = Self::default();
        for directory in data_directories(world) {
            match read_text(world, &directory.join(TOKEN_FILE)) {
                Ok(token) => found.tokens.extend(token.map(|token| token.trim().to_owned())),
                Err(problem) => found.problems.push(problem),
            }
            match read_properties(world, &directory.join(CLIENT_PROPERTIES_FILE)) {
                Ok(properties) => found.properties.extend(properties.filter(|it| it.security.tls().is_some())),
                Err(problem) => found.problems.push(problem),
            }
        }
        found
    }
}

/// Returns where a node would keep its data: with this environment, by default, and when installed from a package.
fn data_directories(world: &World) -> Vec<PathBuf> {
    let from_environment = NodeConfig::load(None, host::environment(), &[]).0.data_dir;
    let default = NodeConfig::load(None, [], &[]).0.data_dir;
    let text = read_text(world, Path::new(PACKAGE_CONFIG)).ok().flatten().unwrap_or_default();
    let packaged = NodeConfig::load(Some(ConfigFile { name: PACKAGE_CONFIG, text: &text }), [], &[]).0.data_dir;
    let package_dir = Path::new(PACKAGE_DIR);
    let mut directories = Vec::new();
    for directory in [from_environment, default, package_dir.join(packaged), package_dir.join("data")] {
        if !directories.contains(&directory) {
            directories.push(directory);
        }
    }
    directories
}

fn read_text(world: &World, path: &Path) -> Result<Option<String>, HintedError> {
    let bytes = world.disk.read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn read_properties(world: &World, path: &Path) -> Result<Option<ClientProperties>, HintedError> {
    let Some(text) = read_text(world, path)? else { return Ok(None) };
    let invalid = |line: usize| HintedError::new(format!("line {line} has an invalid escape sequence"));
    let properties = parse_properties(&text).map_err(invalid);
    let security = properties.and_then(|properties| ClientSecurity::from_properties(world, &properties));
    let security = security.map_err(|problem| problem.with_context(format!("cannot use {}", path.display())))?;
    Ok(Some(ClientProperties { path: path.to_owned(), security }))
}
