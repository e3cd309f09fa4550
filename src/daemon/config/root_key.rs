//! Finds the root key in the environment or the configuration file, and validates it.
//!
//! 1. The first source that has an id or a secret decides, so the two never come from different
//!    sources.
//! 2. No flag carries the secret, because other users of the machine can read the arguments of a
//!    process.

use std::collections::BTreeMap;
use std::ffi::OsString;

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_protocol::model::grant::{KeyId, Secret};
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET, RootKey};

use super::{ConfigError, NodeArgs, secret};

/// The names of an id and its secret.
type Source = [&'static str; 2];

const OWN: Source = ["GOSSIP_CDN_ROOT_KEY", "GOSSIP_CDN_ROOT_SECRET"];
const FILE: Source = ["root_key", "root_secret"];
const MINIO: Source = ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"];
const AWS: Source = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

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
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (ignored with --remote-tier)
  The secret must have at least 8 characters.

Network secret:
  Nodes with the same GOSSIP_CDN_SECRET (secret in the --config file) and the same --peers form \
                                 one private network.
  `gossip-cdn secret` prints one. GOSSIP_CDN_OLD_SECRET (old_secret) is for replacing it after a \
                                 theft.

The GOSSIP_CDN_ and MINIO_ variables above also exist with the suffix _FILE, and then name a file \
                                 that holds the value.
Without a root key, a network secret, --closed or --join, a new node is open to everybody.";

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
    pub(super) fn read() -> Self {
        let text = |(name, value): (OsString, OsString)| {
            (
                name.to_string_lossy().into_owned(),
                value.to_string_lossy().into_owned(),
            )
        };
        let mut variables = Self::of(std::env::vars_os().map(text));
        for name in [OWN, MINIO].into_iter().flatten() {
            match secret::variable(name) {
                Ok(value) => variables.values.extend(value.map(|value| (name, value))),
                Err(error) => variables.error = Some(error),
            }
        }
        variables
    }

    fn of(environment: impl Iterator<Item = (String, String)>) -> Self {
        let known = |name: String| {
            [OWN, MINIO, AWS]
                .into_iter()
                .flatten()
                .find(|known| *known == name)
        };
        let set = environment.filter(|(_, value)| !value.is_empty());
        let mut values: BTreeMap<_, _> = set
            .filter_map(|(name, value)| Some((known(name)?, Secret::new(value))))
            .collect();
        let has_demo_key = AWS.map(|name| values.get(name).map(Secret::reveal))
            == [Some(DEMO_KEY), Some(DEMO_SECRET)];
        values.retain(|name, _| !(has_demo_key && AWS.contains(name)));
        Self {
            values,
            has_demo_key,
            error: None,
        }
    }

    /// The names of the variables, for the log; `None` if there are none.
    pub(super) fn names(&self) -> Option<String> {
        (!self.values.is_empty())
            .then(|| self.values.keys().copied().collect::<Vec<_>>().join(", "))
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
}

/// Finds the key. With `--remote-tier`, the AWS and MinIO variables are the credentials of the
/// object store, and must not give rights at this node.
pub(super) fn find(
    variables: &KeyVariables,
    file: &NodeArgs,
    has_remote_tier: bool,
) -> Result<Option<ConfiguredKey>, ConfigError> {
    variables.error.clone().map_or(Ok(()), Err)?;
    let set = |source: Source| {
        (
            source,
            source.map(|name| variables.values.get(name).map(Secret::reveal)),
        )
    };
    let in_file = [
        file.root_key.as_deref(),
        file.root_secret.as_ref().map(Secret::reveal),
    ];
    let sources = [
        set(OWN),
        (
            FILE,
            in_file.map(|text| text.filter(|text| !text.is_empty())),
        ),
        set(MINIO),
        set(AWS),
    ];
    let mut sources = sources
        .into_iter()
        .filter(|(source, _)| !has_remote_tier || [OWN, FILE].contains(source));
    match sources.find(|(_, pair)| *pair != [None, None]) {
        None => Ok(None),
        Some((source, [Some(id), Some(secret)])) => validated(source, id, secret).map(Some),
        Some(([id, secret], _)) => Err(ConfigError(format!(
            "only one of {id} and {secret} is set: set both, or neither"
        ))),
    }
}

fn validated(
    [id_name, secret_name]: Source,
    id: &str,
    secret: &str,
) -> Result<ConfiguredKey, ConfigError> {
    let rules = [
        (
            id.contains(':'),
            format!("{id_name} must not contain a colon: choose another id"),
        ),
        (
            AdminKey::node_of(id).is_some(),
            format!(
                "{id_name} is the id of an admin key, which cannot be a root key: choose another \
                 id"
            ),
        ),
        (
            secret.chars().count() < MIN_SECRET,
            format!(
                "{secret_name} must have at least {MIN_SECRET} characters: choose a longer secret"
            ),
        ),
        (
            secret == DEMO_SECRET,
            format!(
                "{secret_name} is the demo's secret, which everybody knows: choose another secret"
            ),
        ),
    ];
    if let Some((_, message)) = rules.into_iter().find(|(is_broken, _)| *is_broken) {
        return Err(ConfigError(message));
    }
    let root = id.parse::<KeyId>().is_err().then(|| RootKey {
        id: id.to_owned(),
        secret: Secret::new(secret),
    });
    Ok(ConfiguredKey {
        source: format!("{id_name} and {secret_name}"),
        id: id.to_owned(),
        root,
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
