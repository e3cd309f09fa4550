//! Finds the root key in the environment or the configuration file, and validates it.
//!
//! 1. The first source that has an id or a secret decides, so the two never come from different
//!    sources.
//! 2. No flag carries the secret, because other users of the machine can read the arguments of a
//!    process.
//! 3. Clients read the AWS variables too, so a key there may be meant for them. The data folder
//!    has the last word on such a key (`startup::root_key`).

use std::collections::BTreeMap;

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::process;
use gossip_cdn_protocol::model::grant::{KeyId, Secret};
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET, RootKey};

use super::{ConfigError, NodeArgs, secret};

/// The names of the two variables or settings that hold a key's id and its secret.
type Source = [&'static str; 2];

const OWN: Source = ["GOSSIP_CDN_ROOT_KEY", "GOSSIP_CDN_ROOT_SECRET"];
const FILE: Source = ["root_key", "root_secret"];
const MINIO: Source = ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"];
const AWS: Source = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// How the ids of Amazon's permanent and temporary keys begin.
const AMAZON_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];

/// The minimum number of characters in a secret, as in MinIO.
const MIN_SECRET: usize = 8;

/// The part of `gossip-cdn node --help` that explains the variables.
pub const ROOT_KEY_HELP: &str = "\
Root key:
  A root key locks the node, so that clients need a key. There is no flag for it. The first of \
                                 these pairs that is set is used:
    GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET
    root_key and root_secret in the --config file
    MINIO_ROOT_USER and MINIO_ROOT_PASSWORD (ignored with --remote-tier)
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (ignored with --remote-tier, and if the key is \
                                 Amazon's)
  The secret must have at least 8 characters. The node needs the key at every start.

Network secret:
  Nodes with the same GOSSIP_CDN_SECRET (secret in the --config file) and the same --peers form \
                                 one private network.
  `gossip-cdn secret` prints one. GOSSIP_CDN_OLD_SECRET (old_secret) is for replacing it.

The GOSSIP_CDN_ and MINIO_ variables above also exist with the suffix _FILE, and then name a file \
                                 that holds the value.
Without a root key, a network secret, --closed or --join, a new node is open. Beyond loopback, \
                                 that takes --bootstrap, --lan or --open.";

/// The environment variables that can hold a root key, and are not empty.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyVariables {
    values: BTreeMap<&'static str, Secret>,
    /// The AWS variables are left out, because they hold the demo's key, which the demo tells users
    /// to export.
    pub(super) has_demo_key: bool,
    /// Why the file that a variable names cannot be used.
    error: Option<ConfigError>,
}

impl KeyVariables {
    /// Reads the variables from the environment of this process.
    pub(super) fn read() -> Self {
        let environment = process::variables().into_iter().map(|(name, value)| {
            let name = name.to_string_lossy().into_owned();
            (name, value.to_string_lossy().into_owned())
        });
        let mut variables = Self::of(environment);

        // These variables also exist with the suffix `_FILE`.
        for name in [OWN, MINIO].concat() {
            match secret::read_variable(name) {
                Ok(Some(value)) => {
                    variables.values.insert(name, value);
                }
                Ok(None) => {}
                Err(error) => variables.error = Some(error),
            }
        }
        variables
    }

    /// Picks the variables that can hold a root key from the names and values in `environment`.
    fn of(environment: impl Iterator<Item = (String, String)>) -> Self {
        let known_names = [OWN, MINIO, AWS].concat();
        let mut variables = Self::default();
        for (name, value) in environment {
            if let Some(name) = known_names.iter().find(|known| **known == name)
                && !secret::is_blank(&value)
            {
                variables.values.insert(name, Secret::new(value));
            }
        }

        // The demo's key is public, so it must never become a root key.
        let [aws_id, aws_secret] = AWS;
        variables.has_demo_key = variables.value(aws_id) == Some(DEMO_KEY)
            && variables.value(aws_secret) == Some(DEMO_SECRET);
        if variables.has_demo_key {
            variables.values.remove(aws_id);
            variables.values.remove(aws_secret);
        }
        variables
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(Secret::reveal)
    }

    /// Returns the names of the variables that are set, for the log; `None` if there are none.
    pub(super) fn names(&self) -> Option<String> {
        if self.values.is_empty() {
            return None;
        }
        let names: Vec<&str> = self.values.keys().copied().collect();
        Some(names.join(", "))
    }
}

/// A key in a node's configuration. It locks the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfiguredKey {
    /// The names of the variables or settings that hold the key.
    pub source: String,
    /// The key's id.
    pub id: String,
    /// `None` for an issued key, which keeps the rights that the ledger gives it. Users export such
    /// keys for their clients, and a node may be started from the same shell.
    pub root: Option<RootKey>,
    /// Whether the key is in the AWS variables.
    pub is_in_aws_variables: bool,
}

impl ConfiguredKey {
    /// Returns whether the key belongs to an account at Amazon, and is where Amazon's clients look.
    pub(super) fn is_of_amazon(&self) -> bool {
        let has_prefix = |prefix: &&str| self.id.starts_with(prefix);
        self.is_in_aws_variables && AMAZON_PREFIXES.iter().any(has_prefix)
    }
}

/// Returns whether the variable `name` is one that gives a node its root key.
pub(super) fn is_source(name: &str, has_remote_tier: bool) -> bool {
    sources(has_remote_tier).as_flattened().contains(&name)
}

/// Returns the sources of the root key, by precedence. With a remote tier, the AWS and MinIO
/// variables are the credentials of the object store, and must not give rights at this node.
fn sources(has_remote_tier: bool) -> &'static [Source] {
    if has_remote_tier {
        &[OWN, FILE]
    } else {
        &[OWN, FILE, MINIO, AWS]
    }
}

/// Returns the access key that the configuration gives the node. A source is a pair of settings for
/// an id and a secret, and the first source with either of them counts. Fails if that source lacks
/// the other one.
pub(super) fn find(
    variables: &KeyVariables,
    file: &NodeArgs,
    has_remote_tier: bool,
) -> Result<Option<ConfiguredKey>, ConfigError> {
    if let Some(error) = &variables.error {
        return Err(error.clone());
    }
    for &source in sources(has_remote_tier) {
        let [id_name, secret_name] = source;
        let values = if source == FILE {
            values_in_file(file)
        } else {
            source.map(|name| variables.value(name))
        };
        match values {
            [None, None] => {}
            [Some(id), Some(secret)] => return validate(source, id, secret).map(Some),
            _ => {
                return Err(ConfigError(format!(
                    "only one of {id_name} and {secret_name} is set: set both, or neither"
                )));
            }
        }
    }
    Ok(None)
}

/// Returns the id and the secret in the configuration file. A blank value counts as missing.
fn values_in_file(file: &NodeArgs) -> [Option<&str>; 2] {
    let id = file.root_key.as_deref();
    let secret = file.root_secret.as_ref().map(Secret::reveal);
    [id, secret].map(|value| value.filter(|text| !secret::is_blank(text)))
}

/// Checks that `id` and `secret` are fit to be the access key in a node's configuration. `source`
/// has the names of the two settings, for error messages.
fn validate(source: Source, id: &str, secret: &str) -> Result<ConfiguredKey, ConfigError> {
    let [id_name, secret_name] = source;
    if id.contains(':') {
        return Err(ConfigError(format!(
            "{id_name} must not contain a colon: choose another id"
        )));
    }
    if AdminKey::node_of(id).is_some() {
        return Err(ConfigError(format!(
            "{id_name} is the id of an admin key, which cannot be a root key: choose another id"
        )));
    }
    if secret.chars().count() < MIN_SECRET {
        return Err(ConfigError(format!(
            "{secret_name} must have at least {MIN_SECRET} characters: choose a longer secret"
        )));
    }
    if secret == DEMO_SECRET {
        return Err(ConfigError(format!(
            "{secret_name} is the demo's secret, which everybody knows: choose another secret"
        )));
    }

    // An id in the form of the keys that the network issues does not become a root key. It only
    // makes the node require access keys.
    let is_issued_key = id.parse::<KeyId>().is_ok();
    let root = if is_issued_key {
        None
    } else {
        Some(RootKey {
            id: id.to_owned(),
            secret: Secret::new(secret),
        })
    };
    Ok(ConfiguredKey {
        source: format!("{id_name} and {secret_name}"),
        id: id.to_owned(),
        root,
        is_in_aws_variables: source == AWS,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key of a node with these pairs. An empty string is a value that is not set.
    fn found(
        pairs: &[(Source, [&str; 2])],
        has_remote_tier: bool,
    ) -> Result<Option<ConfiguredKey>, String> {
        let all = pairs.iter().flat_map(|(names, values)| {
            names
                .iter()
                .zip(values)
                .map(|(name, value)| (name.to_string(), value.to_string()))
        });
        let in_file = |name: &str| all.clone().find(|pair| pair.0 == name).map(|pair| pair.1);
        let file = NodeArgs {
            root_key: in_file("root_key"),
            root_secret: in_file("root_secret").map(Secret::new),
            ..NodeArgs::default()
        };
        find(&KeyVariables::of(all), &file, has_remote_tier).map_err(|error| error.to_string())
    }

    #[test]
    fn the_first_source_decides_and_an_object_store_keeps_its_variables() {
        let all = [(OWN, "own"), (FILE, "file"), (MINIO, "minio"), (AWS, "aws")]
            .map(|(source, id)| (source, [id, "long-secret"]));
        let ids = |has_remote_tier| {
            [0, 1, 2, 3, 4].map(|first| {
                found(&all[first..], has_remote_tier)
                    .unwrap()
                    .map_or(String::new(), |key| key.id)
            })
        };
        assert_eq!(ids(false), ["own", "file", "minio", "aws", ""]);
        assert_eq!(ids(true), ["own", "file", "", "", ""]);
        assert!(!format!("{:?}", found(&all, false)).contains("long-secret"));
        assert!(
            all.iter()
                .flat_map(|(names, _)| names)
                .all(|name| ROOT_KEY_HELP.contains(name))
        );
    }

    #[test]
    fn half_a_pair_is_not_completed_from_another_source() {
        for source in [OWN, FILE, MINIO] {
            for half in [["id", ""], ["", "long-secret"]] {
                let error =
                    found(&[(source, half), (AWS, ["aws", "long-secret"])], false).unwrap_err();
                assert!(
                    error.contains(source[0]) && error.contains("set both"),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn an_ambiguous_id_and_a_weak_secret_are_refused() {
        let admin = format!(
            "admin-{}",
            gossip_cdn_protocol::NodeId::from_public_key(&[1; 32])
        );
        for (pair, why) in [
            (["a:b", "long-secret"], "colon"),
            ([&admin, "long-secret"], "admin key"),
            (["root", "1234567"], "8 characters"),
            ([DEMO_KEY, DEMO_SECRET], "demo"),
        ] {
            assert!(
                found(&[(OWN, pair)], false).unwrap_err().contains(why),
                "{pair:?}"
            );
        }
        assert!(
            found(&[(OWN, ["admin-1", "1234:678"])], false)
                .unwrap()
                .unwrap()
                .root
                .is_some()
        );
    }

    #[test]
    fn the_key_of_the_demo_is_ignored_and_an_issued_key_only_locks() {
        assert_eq!(found(&[(AWS, [DEMO_KEY, DEMO_SECRET])], false), Ok(None));
        assert_eq!(
            found(&[(AWS, [&KeyId(1).to_string(), "long-secret"])], false)
                .unwrap()
                .unwrap()
                .root,
            None
        );
    }
}
