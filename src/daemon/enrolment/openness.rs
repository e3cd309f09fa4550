//! Lets a node be open only on purpose, and decides who may use it.
//!
//! 1. An open node listens beyond loopback only if its operator has asked for that, now or at an
//!    earlier start. It serves public addresses only while it has `--open`.
//! 2. No node is open while a setting looks like a failed attempt to lock it.
//! 3. A node of release 0.1.0 had no such rules. It goes on as before until its operator sets
//!    `--open` to any value. Its folder is the only kind that lacks the file `openness`, because
//!    that file is written before a store is created or restored.

use std::path::Path;
use std::{fs, io};

use gossip_cdn_platform::file::replace;
use gossip_cdn_store::OpenError;

use crate::StartError;
use crate::config::{LISTEN, NodeConfig, Openness};

const FILE_NAME: &str = "openness";
/// The content of the file once the node may be open beyond loopback. Anything else forbids that.
const BEYOND_LOOPBACK: &[u8] = b"beyond loopback\n";
const ONLY_LOOPBACK: &[u8] = b"only loopback\n";

/// Whose requests a node considers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Those of members, private addresses and its own subnets.
    Nearby,
    /// Those of all addresses, because the node is locked or has `--open`.
    Everybody,
    /// Those of all addresses, because the node was open to them under release 0.1.0.
    EverybodyUnasked,
}

/// Notes in the folder `dir` that its node is new, so that all rules apply to it.
pub(crate) fn mark_as_new(dir: &Path) -> Result<(), OpenError> {
    write(dir, ONLY_LOOPBACK)
}

/// Fails if a new node with this configuration would be open by accident.
pub(super) fn check_new(config: &NodeConfig) -> Result<(), StartError> {
    if config.locks() || !config.peers.is_empty() {
        return Ok(());
    }
    let had_consent = false;
    check_open(config, had_consent)
}

/// Returns the audience of the node in the folder `dir`, and records its operator's choice there.
/// Fails if the node would be open by accident.
pub(crate) fn settle(
    config: &NodeConfig,
    dir: &Path,
    is_locked: bool,
) -> Result<Audience, StartError> {
    if is_locked {
        if config.asks_to_be_open() {
            return Err(StartError::Config(
                "--open: this data folder belongs to a closed network, and stays locked; remove \
                 the flag, or choose another folder with --data"
                    .into(),
            ));
        }
        return Ok(Audience::Everybody);
    }

    let is_exposed = config.listens_beyond_loopback();
    let stored = read(dir)?;
    if stored.is_none() && config.open.is_none() {
        refuse_old_blobs(config)?;
        let is_behind_proxy = !config.trusted_proxies.0.is_empty() || config.public_url.is_some();
        return Ok(if is_exposed || is_behind_proxy {
            Audience::EverybodyUnasked
        } else {
            Audience::Nearby
        });
    }

    let had_consent = stored.unwrap_or(is_exposed);
    check_open(config, had_consent)?;
    let has_consent = had_consent || is_exposed;
    if stored != Some(has_consent) {
        let content = if has_consent {
            BEYOND_LOOPBACK
        } else {
            ONLY_LOOPBACK
        };
        // A node with a full disk still serves.
        if let Err(error) = write(dir, content) {
            tracing::warn!("the next start needs the same settings as this one: {error}");
        }
    }
    Ok(match config.open {
        Some(Openness::Public) => Audience::Everybody,
        Some(Openness::Local | Openness::NotAsked) | None => Audience::Nearby,
    })
}

/// Fails unless a node with this configuration is meant to be open. `had_consent` says whether it
/// has been so beyond loopback before.
fn check_open(config: &NodeConfig, had_consent: bool) -> Result<(), StartError> {
    refuse_old_blobs(config)?;
    if !config.suspect_settings.is_empty() {
        return Err(StartError::Config(format!(
            "this node would be open, with no keys, but its settings have {}; correct that to lock \
             the node, or remove it (see `gossip-cdn node --help`)",
            config.suspect_settings.join(", and ")
        )));
    }

    let is_asked =
        config.asks_to_be_open() || !config.named_bootstraps().is_empty() || config.lan.is_some();
    if !config.listens_beyond_loopback() || is_asked || had_consent {
        return Ok(());
    }
    let no_key = match config.amazon_key {
        Some(_) => "no root key (the one in AWS_ACCESS_KEY_ID is Amazon's)",
        None => "no root key",
    };
    Err(StartError::Config(format!(
        "--listen {}: this node has {no_key}, so other machines could read, write and delete \
         everything; set GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET to lock it, or add \
         --open=local, --open, --bootstrap or --lan to run it open",
        config.listen.unwrap_or(LISTEN)
    )))
}

/// Fails if an open node has `--old-blobs`, with which its operator expects it to be locked.
fn refuse_old_blobs(config: &NodeConfig) -> Result<(), StartError> {
    if config.old_blobs.is_none() {
        return Ok(());
    }
    Err(StartError::Config(
        "--old-blobs is for locking a network, but this node is open: add --closed or --join"
            .into(),
    ))
}

/// Returns whether the node of the folder `dir` may be open beyond loopback, or `None` if the
/// folder is from release 0.1.0.
fn read(dir: &Path) -> Result<Option<bool>, OpenError> {
    let path = dir.join(FILE_NAME);
    match fs::read(&path) {
        Ok(content) => Ok(Some(content == BEYOND_LOOPBACK)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Io { path, source }),
    }
}

fn write(dir: &Path, content: &[u8]) -> Result<(), OpenError> {
    let path = dir.join(FILE_NAME);
    match replace(&path, &path.with_extension("new"), content) {
        Ok(_) => Ok(()),
        Err(source) => Err(OpenError::Io { path, source }),
    }
}
