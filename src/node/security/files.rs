//! Reads and writes a node's security files: the cluster secret, `security.toml`, `ca.pem` and `client.properties`.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::disk::Disk;
use crate::metadata::security::SecurityStage;
use crate::security::secret::ClusterSecret;
use crate::tls::authority::parse_secret;

const STATE_FILE: &str = "security.toml";
const CA_FILE: &str = "ca.pem";
const CLIENT_FILE: &str = "client.properties";
const TRUST_KEY: &str = "ssl.truststore.certificates";

/// The security stage and settings that a node saves in `security.toml`, so that it stays secured when restarted
/// without its security flags. A node that has never been secured has no such file.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::node) struct SavedState {
    /// The highest security stage that the node has seen in the metadata.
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

    /// Returns whether the node's own settings require authentication on its peer and admin ports, regardless of the
    /// cluster's security stage.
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

/// Writes `ca.pem` and `client.properties`. If `client.properties` exists, only its trusted certificates are updated,
/// because the operator may have changed the password in it. At the `Open` stage the node has not joined a secure
/// cluster yet, so a different secret file replaces the password too.
pub(super) fn write_client_files(
    disk: &dyn Disk,
    data_dir: &Path,
    secret: &ClusterSecret,
    stage: SecurityStage,
) -> io::Result<()> {
    let ca_path = data_dir.join(CA_FILE);
    let client_path = data_dir.join(CLIENT_FILE);
    let pem = secret.ca_pem();
    let old_ca = disk.read(&ca_path)?;
    let is_new_ca = old_ca.as_ref().is_none_or(|old| old != pem.as_bytes());
    let is_obsolete = is_new_ca && old_ca.is_some() && stage == SecurityStage::Open;
    match disk.read(&client_path)?.filter(|_| !is_obsolete) {
        None => disk.replace_private(&client_path, secret.client_properties().as_bytes())?,
        Some(old) if is_new_ca => disk.replace_private(&client_path, &replace_certificates(&old, &pem))?,
        Some(_) => {}
    }
    if is_new_ca { disk.replace(&ca_path, pem.as_bytes()) } else { Ok(()) }
}

/// Returns `properties` with `pem` as the value of its `ssl.truststore.certificates` entry, if it has one.
fn replace_certificates(properties: &[u8], pem: &str) -> Vec<u8> {
    let entry = format!("{TRUST_KEY}={}\n", pem.trim_end().replace('\n', "\\n"));
    let mut result = Vec::new();
    let mut is_continuation = false;
    for line in properties.split_inclusive(|byte| *byte == b'\n') {
        let starts_entry = line.trim_ascii_start().starts_with(TRUST_KEY.as_bytes());
        if starts_entry {
            result.extend_from_slice(entry.as_bytes());
        } else if !is_continuation {
            result.extend_from_slice(line);
        }
        is_continuation = (starts_entry || is_continuation) && line.trim_ascii_end().ends_with(b"\\");
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_authority_replaces_only_the_trusted_certificates() {
        let old = b"password=changed\nssl.truststore.certificates = old \\\n  older\nclient.id=a\n";
        let new = b"password=changed\nssl.truststore.certificates=one\\ntwo\nclient.id=a\n";
        assert_eq!(replace_certificates(old, "one\ntwo\n"), new);
        assert_eq!(replace_certificates(b"client.id=a\n", "one\n"), b"client.id=a\n");
    }
}
