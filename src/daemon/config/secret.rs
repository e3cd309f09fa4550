//! Finds the network secret in the environment or the configuration file, and reads secrets from
//! files.
//!
//! No flag carries a secret, because other users of the machine can read the arguments of a
//! process.

use std::ffi::OsString;
use std::path::Path;

use gossip_cdn_platform::process;
use gossip_cdn_protocol::model::admission::{NetworkSecret, RoutineChange};
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_schema::setup::Setup;

use super::{ConfigError, NodeArgs, paths};

const SECRET: &str = "GOSSIP_CDN_SECRET";
const OLD_SECRET: &str = "GOSSIP_CDN_OLD_SECRET";

/// The network secrets of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secrets {
    /// The secret of the network.
    pub current: NetworkSecret,
    /// The previous secret, while other nodes may still have only that.
    pub old: Option<NetworkSecret>,
}

impl super::NodeConfig {
    /// Returns the keys with which the node encrypts the keys in its data folder.
    pub(crate) fn folder_keys(&self) -> FolderKeys {
        let Some(Secrets { current, old }) = &self.secrets else {
            return FolderKeys::default();
        };
        FolderKeys::of([current].into_iter().chain(old))
    }
}

/// The current and the old secret in the environment, or why one of them cannot be read.
#[derive(Debug, Clone)]
pub(super) struct SecretVariables(Result<[Option<Secret>; 2], ConfigError>);

impl Default for SecretVariables {
    fn default() -> Self {
        Self(Ok([None, None]))
    }
}

impl SecretVariables {
    pub(super) fn read() -> Self {
        Self(read_current_and_old())
    }
}

fn read_current_and_old() -> Result<[Option<Secret>; 2], ConfigError> {
    Ok([read_variable(SECRET)?, read_variable(OLD_SECRET)?])
}

/// Returns the value of the variable `name`, or the content of the file that the variable
/// `<name>_FILE` names. A blank variable counts as not set.
pub(super) fn read_variable(name: &str) -> Result<Option<Secret>, ConfigError> {
    let is_set = |value: &OsString| !is_blank(&value.to_string_lossy());
    let value = process::variable(name).filter(is_set);
    let path = process::variable(&format!("{name}_FILE")).filter(is_set);
    match (value, path) {
        (None, None) => Ok(None),
        (Some(value), None) => Ok(Some(Secret::new(value.to_string_lossy().into_owned()))),
        (None, Some(path)) => read_secret_file(name, Path::new(&path)).map(Some),
        (Some(_), Some(_)) => Err(ConfigError(format!(
            "both {name} and {name}_FILE are set: remove one"
        ))),
    }
}

/// Returns whether `value` is empty, or has only white space.
pub(super) fn is_blank(value: &str) -> bool {
    value.trim().is_empty()
}

/// Reads the file that the variable `<name>_FILE` names, without the line break at its end.
fn read_secret_file(name: &str, path: &Path) -> Result<Secret, ConfigError> {
    let unusable = |why: &str| {
        ConfigError(format!(
            "the file in {name}_FILE {why}: correct the path, or the file"
        ))
    };
    // The error must not repeat the value, which may be the secret itself.
    let path = paths::file(name, path, paths::current_folder())
        .map_err(|_| unusable("has no valid path"))?;
    let content = std::fs::read_to_string(path)
        .map_err(|error| unusable(&format!("cannot be read ({error})")))?;
    let secret = content.trim_end_matches(['\r', '\n']);
    if is_blank(secret) {
        return Err(unusable("is empty"));
    }
    Ok(Secret::new(secret))
}

/// Returns the network secret and its predecessor, or `None` if there is no secret. The environment
/// takes precedence over the file.
pub(super) fn find(
    variables: &SecretVariables,
    file: &NodeArgs,
) -> Result<Option<Secrets>, ConfigError> {
    let [current_variable, old_variable] = variables.0.clone()?;
    let current = parse(SECRET, current_variable.or(file.secret.clone()))?;
    let old = parse(OLD_SECRET, old_variable.or(file.old_secret.clone()))?;

    let is_of_guest = |secret: &NetworkSecret| secret.network_of_guest().is_some();
    match (current, old) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(ConfigError(format!(
            "{OLD_SECRET} is set without {SECRET}: set the new secret too"
        ))),
        (Some(current), Some(old)) if current == old => Err(ConfigError(format!(
            "{OLD_SECRET} equals {SECRET}: remove it"
        ))),
        (Some(current), Some(old)) if is_of_guest(&current) || is_of_guest(&old) => {
            Err(ConfigError(format!(
                "only the founder of a network can replace its secret: remove {OLD_SECRET}, and \
                 ask for a new invitation"
            )))
        }
        (Some(current), old) => Ok(Some(Secrets { current, old })),
    }
}

/// Parses the network secret in the setting `name`, if that has a value.
fn parse(name: &str, value: Option<Secret>) -> Result<Option<NetworkSecret>, ConfigError> {
    let Some(value) = value else {
        return Ok(None);
    };
    match value.reveal().parse::<NetworkSecret>() {
        Ok(secret) => Ok(Some(secret)),
        Err(error) => Err(ConfigError(format!("{name}: {error}"))),
    }
}

/// Parses `--keep-keys`. An empty value, as compose passes for an unset variable, counts as none.
pub(super) fn routine_change(args: &NodeArgs) -> Result<Option<RoutineChange>, ConfigError> {
    let text = args.keep_keys.as_deref().filter(|text| !text.is_empty());
    text.map(str::parse::<RoutineChange>)
        .transpose()
        .map_err(|error| ConfigError(format!("--keep-keys (GOSSIP_CDN_KEEP_KEYS): {error}")))
}

/// Reads the file of `--apply`, and the secrets that it names.
pub(super) fn read_setup(file: &Path) -> Result<Setup, ConfigError> {
    let variable = |name: &str| process::variable(name)?.into_string().ok();
    gossip_cdn_client::setup::read(file, &variable)
        .map_err(|error| ConfigError(format!("--apply: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_secrets_are_taken_and_no_error_repeats_one() {
        let [one, other] = [1, 2].map(|seed| NetworkSecret::new([seed; 32]).reveal());
        let found = |texts: [Option<&str>; 2]| {
            find(
                &SecretVariables(Ok(texts.map(|text| text.map(Secret::new)))),
                &NodeArgs::default(),
            )
        };
        assert!(
            found([Some(&one), Some(&other)])
                .unwrap()
                .unwrap()
                .old
                .is_some()
        );
        for wrong in [
            [Some("my-own-password"), None],
            [Some(one.split_at(40).0), None],
            [None, Some(&one)],
            [Some(&one), Some(&one)],
        ] {
            let error = found(wrong).unwrap_err().to_string();
            assert!(
                error.contains(SECRET)
                    && wrong
                        .into_iter()
                        .flatten()
                        .all(|text| !error.contains(text)),
                "{error}"
            );
        }
    }
}
