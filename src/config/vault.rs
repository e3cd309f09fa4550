//! `--payloads`: where the object store is, and how to sign for it.

use super::{ConfigError, Secret};

/// A prefix in an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultConfig {
    /// The name of the bucket.
    pub bucket: String,
    /// The prefix; it may be empty.
    pub prefix: String,
    /// The variables of the environment that begin with `AWS_`.
    pub variables: Vec<(String, Secret)>,
}

impl VaultConfig {
    pub(super) fn new(url: &str) -> Result<Self, ConfigError> {
        let place = url.strip_prefix("s3://").map(|rest| rest.split_once('/').unwrap_or((rest, "")));
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        let Some((bucket, prefix)) = place.filter(|(bucket, _)| is_name(bucket)) else {
            return Err(ConfigError("--payloads: write it as s3://BUCKET/PREFIX, and put the keys into the environment".into()));
        };
        if !cfg!(feature = "object-store") {
            return Err(ConfigError("--payloads is not in this build: build the program with `--features object-store`".into()));
        }
        let all = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, Secret(value.into_string().ok()?))));
        Ok(Self { bucket: bucket.into(), prefix: prefix.into(), variables: all.filter(|(name, _)| name.starts_with("AWS_")).collect() })
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{NodeArgs, NodeConfig};

    #[test]
    fn the_pair_in_the_environment_is_only_for_the_object_store() {
        let [payloads, s3_key, s3_secret] = ["s3://bucket", "key", "secret"].map(|text| Some(text.to_owned()));
        let flags = NodeArgs { payloads, s3_key, s3_secret, ..NodeArgs::default() };
        for by_hand in [false, true] {
            match NodeConfig::resolve(flags.clone(), |_| by_hand) {
                Ok(config) => assert_eq!(config.key_pair.is_some(), by_hand),
                Err(error) => assert!(error.to_string().contains("--features object-store")),
            }
        }
    }
}
