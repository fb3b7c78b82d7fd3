//! Reads fixed credentials from AWS's shared credentials file, which the `object_store` crate does not support.
//!
//! As in AWS's SDKs, the file applies if the environment has neither keys nor a web identity, and it precedes the roles
//! of containers and instances. No error repeats a line of the file, because any of them may contain a secret.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tracing::info;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";

/// Environment variables by their names. None has an empty value.
pub(super) type Variables = BTreeMap<String, String>;

/// Adds the credentials of the selected profile to `variables`, unless those already have credentials.
pub(super) fn add_profile_credentials(variables: &mut Variables) -> io::Result<()> {
    let is_set = |name: &str| variables.contains_key(name);
    let has_web_identity = is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && is_set("AWS_ROLE_ARN");
    if is_set(KEY_ID) || is_set(SECRET_KEY) || has_web_identity {
        return Ok(());
    }
    let Some(mut profile) = read_profile(variables)? else { return Ok(()) };

    // A token belongs to its keys, so one from the environment must not be sent with the profile's.
    variables.remove(SESSION_TOKEN);
    variables.extend([KEY_ID, SECRET_KEY, SESSION_TOKEN].into_iter().filter_map(|name| profile.remove_entry(name)));
    Ok(())
}

/// Returns the settings of the selected profile, or `None` if none was selected and the default one has no keys.
fn read_profile(variables: &Variables) -> io::Result<Option<Variables>> {
    let named_profile = variables.get("AWS_PROFILE");
    let named_file = variables.get("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let name = named_profile.map_or("default", String::as_str);
    let is_selected = named_profile.is_some() || named_file.is_some();

    let home = variables.get("HOME").map(Path::new);
    let path = named_file.or_else(|| Some(home?.join(".aws/credentials")));
    let text = path.as_ref().map_or_else(|| Err(io::Error::other("HOME is not set")), fs::read_to_string);
    let file = path.as_deref().unwrap_or(Path::new("~/.aws/credentials")).display();

    let problem = match text.map(|text| parse_profile(&text, name)) {
        Ok(Some(profile)) if has_fixed_keys(&profile) => {
            info!(event = "remote.profile_read", profile = name, %file, "read the store's credentials from a file");
            return Ok(Some(profile));
        }
        // A service often has no home directory that it can read. But if the operator has selected a profile, falling
        // back to a role would use the bucket with another identity.
        _ if !is_selected => return Ok(None),
        Ok(Some(_)) => "it must have aws_access_key_id and aws_secret_access_key, and no role_arn".to_owned(),
        Ok(None) => "the file has no such profile".to_owned(),
        Err(error) => error.to_string(),
    };
    let message = format!(
        "failed to use the AWS profile {name} in {file}: {problem}; correct that, or set {KEY_ID} and {SECRET_KEY}"
    );
    Err(io::Error::new(ErrorKind::InvalidInput, message))
}

/// The keys of a profile with a role are only meant for assuming that role.
fn has_fixed_keys(profile: &Variables) -> bool {
    profile.contains_key(KEY_ID) && profile.contains_key(SECRET_KEY) && !profile.contains_key("ROLE_ARN")
}

/// Returns the settings in the section `name`. Their names are in upper case, which makes them those of the variables.
fn parse_profile(text: &str, name: &str) -> Option<Variables> {
    let mut profile = None;
    let mut is_in_section = false;
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some(header) = line.strip_prefix('[') {
            is_in_section = header.split_once(']').is_some_and(|(section, _)| section.trim() == name);
        }
        if !is_in_section {
            continue;
        }

        let settings: &mut Variables = profile.get_or_insert_default();
        if let Some((key, value)) = line.split_once('=').filter(|(_, value)| !value.is_empty()) {
            settings.insert(key.trim().to_ascii_uppercase(), value.trim().to_owned());
        }
    }
    profile
}
