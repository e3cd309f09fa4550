//! Finds the network secret in the environment or the configuration file, and reads secrets from
//! files.
//!
//! No flag carries a secret, because other users of the machine can read the arguments of a
//! process.

use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_schema::setup::Setup;

use super::{ConfigError, NodeArgs};

const SECRET: &str = "GOSSIP_CDN_SECRET";
const OLD_SECRET: &str = "GOSSIP_CDN_OLD_SECRET";

/// The network secrets of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secrets {
    /// The one that counts.
    pub current: NetworkSecret,
    /// The one that it replaces, while other nodes may still have only that.
    pub old: Option<NetworkSecret>,
}

/// The values of the two variables, or why one cannot be read.
#[derive(Debug, Clone)]
pub(super) struct SecretVariables(Result<[Option<Secret>; 2], ConfigError>);

impl Default for SecretVariables {
    fn default() -> Self {
        Self(Ok([None, None]))
    }
}

impl SecretVariables {
    pub(super) fn read() -> Self {
        Self(variable(SECRET).and_then(|current| Ok([current, variable(OLD_SECRET)?])))
    }
}

/// The value of a variable, or else the content of the file that the variable `<name>_FILE` names.
pub(super) fn variable(name: &str) -> Result<Option<Secret>, ConfigError> {
    let set = |name: &str| {
        std::env::vars_os()
            .find(|(found, value)| found == name && !value.is_empty())
            .map(|(_, value)| value)
    };
    let text = match (set(name), set(&format!("{name}_FILE"))) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(ConfigError(format!(
                "both {name} and {name}_FILE are set: remove one"
            )));
        }
        (Some(value), None) => value.to_string_lossy().into_owned(),
        (None, Some(path)) => {
            let unusable = |why: &str| {
                ConfigError(format!(
                    "the file in {name}_FILE {why}: correct the path, or the file"
                ))
            };
            let text = std::fs::read_to_string(path)
                .map_err(|error| unusable(&format!("cannot be read ({error})")))?;
            Some(text.trim_end_matches(['\r', '\n']))
                .filter(|text| !text.is_empty())
                .ok_or_else(|| unusable("is empty"))?
                .to_owned()
        }
    };
    Ok(Some(Secret::new(text)))
}

/// Finds the secrets. The environment takes precedence over the file.
pub(super) fn find(
    variables: &SecretVariables,
    file: &NodeArgs,
) -> Result<Option<Secrets>, ConfigError> {
    let [current, old] = variables.0.clone()?;
    let parse = |name: &str, text: Option<Secret>| {
        text.map(|text| {
            text.reveal()
                .parse::<NetworkSecret>()
                .map_err(|error| ConfigError(format!("{name}: {error}")))
        })
        .transpose()
    };
    let current = parse(SECRET, current.or(file.secret.clone()))?;
    let old = parse(OLD_SECRET, old.or(file.old_secret.clone()))?;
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

/// Reads the file of `--apply`, and the secrets that it names.
pub(super) fn read_setup(file: &std::path::Path) -> Result<Setup, ConfigError> {
    let variable = |name: &str| {
        std::env::vars_os()
            .find(|(found, _)| found == name)?
            .1
            .into_string()
            .ok()
    };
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
