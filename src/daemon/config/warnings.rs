//! Finds the risks in a configuration that do not by themselves keep a node from starting.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use clap::{Args as _, Command};
use gossip_cdn_platform::process;
use gossip_cdn_protocol::model::grant::Secret;

use super::secret::is_blank;
use super::{NodeArgs, join, root_key};

/// The bit of a file's mode that lets all users read it.
const READABLE_BY_OTHERS: u32 = 0o004;
/// What follows `GOSSIP_CDN_` in the variables with a node's secrets. They also exist with the
/// suffix `_FILE`.
const SECRET_VARIABLES: [&str; 4] = ["SECRET", "OLD_SECRET", "ROOT_KEY", "ROOT_SECRET"];
/// What follows `GOSSIP_CDN_` in the settings of the commands, which may share a node's
/// environment.
const COMMAND_VARIABLES: [&str; 8] = [
    "KEY",
    "NODE",
    "REMOTE_KEY",
    "REMOTE_REGION",
    "KEEP_LAST",
    "KEEP_DAILY",
    "KEEP_WEEKLY",
    "KEEP_MONTHLY",
];

/// Returns warnings about secrets that other users of the machine can read, and about environment
/// variables that the node ignores. `has_key` says whether the configuration has an access key that
/// it does use.
pub(super) fn find(
    flags: &NodeArgs,
    is_on_command_line: impl Fn(&str) -> bool,
    file: &NodeArgs,
    has_key: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();

    let file_has_secret =
        file.root_secret.is_some() || file.secret.is_some() || has_invitation(file);
    if let Some(path) = &flags.config
        && file_has_secret
        && is_world_readable(path)
    {
        warnings.push(format!(
            "{} contains a secret, and all users of this machine can read it; run chmod o-r on it",
            path.display()
        ));
    }
    if is_on_command_line("join") && has_invitation(flags) {
        warnings.push(
            "other users of this machine can see the invitation in the process list; pass it to \
             --join in a file instead"
                .to_owned(),
        );
    }

    if !has_key && flags.key_variables.has_demo_key {
        warnings.push("ignoring AWS_ACCESS_KEY_ID: the demo's key cannot be a root key".to_owned());
    }
    if !has_key && let Some(names) = flags.key_variables.names() {
        warnings.push(format!(
            "with --remote-tier, the node takes no root key from {names}; to set one, use \
             GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET"
        ));
    }
    warnings
}

/// Describes the settings that may have been meant to lock the node, but do not: blank keys and
/// secrets, and variables that look like ours but that nothing reads. They cannot always be
/// refused, because Kubernetes sets such variables for a service named `gossip-cdn`.
pub(super) fn suspect_settings(args: &NodeArgs) -> Vec<String> {
    let mut suspects = Vec::new();
    let root_secret = args.root_secret.as_ref().map(Secret::reveal);
    for (name, value) in [
        ("root_key", args.root_key.as_deref()),
        ("root_secret", root_secret),
    ] {
        if value.is_some_and(is_blank) {
            suspects.push(format!("{name}, which is empty"));
        }
    }

    let command = NodeArgs::augment_args(Command::new("node"));
    for (variable, value) in process::variables() {
        let name = variable.to_string_lossy();
        let stem = name.strip_suffix("_FILE").unwrap_or(&name);
        let mut flags = command.get_arguments();
        if is_among(stem, &SECRET_VARIABLES)
            || root_key::is_source(stem, args.remote_tier.is_some())
        {
            if is_blank(&value.to_string_lossy()) {
                suspects.push(format!("{name}, which is empty"));
            }
        } else if looks_like_ours(&name)
            && !is_among(&name, &COMMAND_VARIABLES)
            && !flags.any(|flag| flag.get_env() == Some(variable.as_os_str()))
        {
            let name = name.escape_debug();
            suspects.push(format!("{name}, which is no setting of a node"));
        }
    }
    suspects
}

/// Returns whether `name` is `GOSSIP_CDN_` and one of `endings`.
fn is_among(name: &str, endings: &[&str]) -> bool {
    name.strip_prefix("GOSSIP_CDN_")
        .is_some_and(|ending| endings.contains(&ending))
}

/// Returns whether `name` begins with `GOSSIP_CDN`, whatever its case and its punctuation.
fn looks_like_ours(name: &str) -> bool {
    let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
    letters.to_ascii_uppercase().starts_with("GOSSIPCDN")
}

/// Returns whether the value of `join` is an invitation itself, and not the name of a file.
fn has_invitation(args: &NodeArgs) -> bool {
    args.join.as_deref().and_then(join::invitation_in).is_some()
}

fn is_world_readable(path: &Path) -> bool {
    std::fs::metadata(path)
        .is_ok_and(|metadata| metadata.permissions().mode() & READABLE_BY_OTHERS != 0)
}
