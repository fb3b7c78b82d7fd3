//! The security files of a node: the secret file, the saved state, and the files that clients need.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::disk::Disk;
use crate::metadata::security::SecurityStage;
use crate::net::authority::parse_secret;
use crate::security::secret::ClusterSecret;

const STATE_FILE: &str = "security.toml";
const CA_FILE: &str = "ca.pem";
const CLIENT_FILE: &str = "client.properties";

/// What a node remembers in `security.toml`, so that a restart without its flags cannot open it. A node that has never
/// been secured has no such file.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedState {
    /// The highest stage that the node has seen in the metadata.
    #[serde(with = "stage_name")]
    pub stage: SecurityStage,
    /// The value of `dohle.secure`.
    pub is_secure: bool,
    /// The value of `dohle.secret.file`.
    pub secret_file: Option<PathBuf>,
}

impl SavedState {
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Self> {
        let Some(bytes) = disk.read(&data_dir.join(STATE_FILE))? else { return Ok(Self::default()) };
        toml::from_slice(&bytes).map_err(|error| io::Error::other(format!("{STATE_FILE}: {}", error.message())))
    }

    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        disk.replace(&data_dir.join(STATE_FILE), toml::to_string(self).map_err(io::Error::other)?.as_bytes())
    }

    /// Returns whether the node's own settings lock its peer and admin ports, whatever the stage.
    pub fn locks_ports(&self) -> bool {
        self.is_secure || self.secret_file.is_some()
    }
}

mod stage_name {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::metadata::security::SecurityStage;

    pub fn serialize<S: Serializer>(stage: &SecurityStage, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(stage.name())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SecurityStage, D::Error> {
        SecurityStage::from_name(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("unknown stage"))
    }
}

/// Reads a secret file. Returns `None` if it does not exist.
pub(super) fn read_secret(disk: &dyn Disk, path: &Path) -> io::Result<Option<ClusterSecret>> {
    disk.read(path)?.map(|bytes| parse_secret(&bytes)).transpose()
}

/// Writes `ca.pem` and `client.properties`. The operator may have put a new password into the latter, so it is replaced
/// only if the certificate authority has changed.
pub(super) fn write_client_files(disk: &dyn Disk, data_dir: &Path, secret: &ClusterSecret) -> io::Result<()> {
    let (ca_path, client_path, pem) = (data_dir.join(CA_FILE), data_dir.join(CLIENT_FILE), secret.ca_pem());
    let is_new_ca = disk.read(&ca_path)?.is_none_or(|old| old != pem.as_bytes());
    if is_new_ca || disk.read(&client_path)?.is_none() {
        disk.replace_private(&client_path, secret.client_properties().as_bytes())?;
    }
    if is_new_ca { disk.replace(&ca_path, pem.as_bytes()) } else { Ok(()) }
}
