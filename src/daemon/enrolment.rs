//! Opens the data folder, and decides which network the node belongs to.
//!
//! 1. A folder of a closed network stays in that network, whatever the configuration says.
//! 2. A node with a root key never runs in an open network, and never accepts a public invitation by itself.
//! 3. Only `--closed` and an invitation move a folder out of an open network. A root key does not, because it may be in
//!    the environment by accident, and the move cannot be undone.

use std::path::Path;

use futures_util::future::join_all;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::Member;
use gossip_cdn_protocol::model::admission::{Enrolment, Invitation, OwnerKey};
use gossip_cdn_runtime::peers::{EnrolmentError, ask_for_invitation, public_invitation};
use gossip_cdn_store::{Identity, OpenError, Options, Store, Writer};
use tokio::task::spawn_blocking;

use crate::StartError;
use crate::config::{Join, NodeConfig};

/// Opens the folder. With `--join URL`, first waits for an invitation if the node needs one.
pub(super) async fn open(config: &NodeConfig, dir: &Path) -> Result<(Store, Writer), StartError> {
    let is_new = Store::is_new(dir);
    if !dir.exists() {
        // An unmounted disk looks the same.
        tracing::info!(dir = %dir.display(), "no data folder was found; starting as a new node");
    }
    let options = Options {
        cluster: config.cluster.clone(),
        cache_bytes: config.cache_bytes,
        reserve: config.reserve,
        space: config.space,
        fresh_key: clock::entropy()?,
        new_key: config.new_key,
        entry: entry(config, is_new).await?,
        refuses_open_folder: config.key.is_some() && !config.closed && !matches!(config.join, Some(Ok(Join::Invitation(_)))),
    };
    let mut opened = open_store(config, dir, options.clone()).await?;
    // An earlier invitation may have expired before the node reached a member, and a restored node has a new key.
    if let Some(Ok(Join::Member(address))) = &config.join
        && !is_new
        && (!opened.0.identity().is_admitted() || known_members(&opened.0)?.is_empty())
    {
        let owner = opened.0.identity().node_credentials.and_then(|credentials| credentials.owner_key());
        drop(opened);
        let entry = Some(Enrolment::Invited(ask(config, address, owner).await?));
        opened = open_store(config, dir, Options { entry, new_key: false, refuses_open_folder: false, ..options }).await?;
    }
    check_credentials(config, &opened.0.identity()).await?;
    Ok(opened)
}

/// The other members of a closed network that the node has met. The old identity of a restored node is not one of them
/// while it has only the entry of incarnation 0 that the restore has made.
pub(super) fn known_members(store: &Store) -> Result<Vec<Member>, StartError> {
    let (me, mut members) = (store.identity().id, store.members().map_err(StartError::Unreadable)?);
    members.retain(|member| member.id != me && member.proof.is_some() && member.incarnation > 0);
    Ok(members)
}

async fn open_store(config: &NodeConfig, dir: &Path, options: Options) -> Result<(Store, Writer), StartError> {
    let dir = dir.to_owned();
    let opened = spawn_blocking(move || Store::open(&dir, options)).await.map_err(std::io::Error::other)?;
    opened.map_err(|error| match (error, &config.key) {
        (error @ OpenError::OpenNetwork, Some(key)) => StartError::Config(format!(
            "the key in {} locks this node, but {error}; choose an empty folder with --data, or remove the key to stay open, or \
             start once with --closed (or with the command from `gossip-cdn invite`) to move this node and its data into a closed network",
            key.source
        )),
        (error, _) => error.into(),
    })
}

/// How the node enters a closed network, if at all. Only a new node takes a public invitation, so a bootstrap node
/// cannot move a node with data into another network.
async fn entry(config: &NodeConfig, is_new: bool) -> Result<Option<Enrolment>, StartError> {
    let invitation = match (&config.join, &config.key) {
        (Some(Ok(Join::Invitation(invitation))), _) => Some(invitation.clone()),
        (Some(Ok(Join::Member(address))), _) if is_new => Some(ask(config, address, None).await?),
        (Some(Err(error)), _) if is_new => return Err(StartError::Config(error.to_string())),
        (Some(_), _) => None,
        (None, Some(key)) if is_new && !config.closed && !config.named_bootstraps().is_empty() => {
            return Err(StartError::Config(format!(
                "the key in {} locks this node, but --bootstrap leads to a network that anybody can join; remove --bootstrap to \
                 create a private network, use --join to join one, or remove the key",
                key.source
            )));
        }
        (None, _) if config.locks() => return Ok(Some(Enrolment::Found(OwnerKey::of_founder(clock::entropy()?)))),
        (None, _) if is_new => {
            let answers = join_all(config.bootstrap.iter().map(|address| public_invitation(address))).await;
            answers.into_iter().flatten().min_by_key(Result::is_err).transpose().map_err(StartError::Config)?
        }
        (None, _) => None,
    };
    Ok(invitation.map(Enrolment::Invited))
}

async fn ask(config: &NodeConfig, address: &str, owner: Option<OwnerKey>) -> Result<Invitation, StartError> {
    let (key, password) = config.key.as_ref().zip(config.password()).expect("--join accepts a URL only with a root key");
    Box::pin(ask_for_invitation(address, &password, &config.cluster, owner)).await.map_err(|error| match error {
        EnrolmentError::System(error) => StartError::System(error),
        EnrolmentError::WrongKey(_) => StartError::Config(format!("--join: {error} (this node reads them from {})", key.source)),
        EnrolmentError::Refused(..) | EnrolmentError::Incompatible(..) => StartError::Config(format!("--join: {error}")),
    })
}

/// Refuses a `--join` that cannot be used, unless the node has joined already. Warns if the node needs a new
/// invitation, or if it has a root key although anybody can join its network.
async fn check_credentials(config: &NodeConfig, identity: &Identity) -> Result<(), StartError> {
    let Some(credentials) = &identity.node_credentials else {
        return config.join.clone().transpose().map(|_| ()).map_err(|error| StartError::Config(error.to_string()));
    };
    if !identity.is_admitted() {
        tracing::warn!(
            "this node's key has changed, and the network does not recognise the new key: restart the node once with a new invitation (--join)"
        );
    }
    let bootstraps = config.named_bootstraps().iter().filter(|_| config.key.is_some());
    let published = join_all(bootstraps.map(|address| public_invitation(address))).await;
    if published.into_iter().flatten().flatten().any(|invitation| credentials.fit(&invitation)) {
        tracing::warn!(
            "a bootstrap node publishes an invitation to this network, so anybody can add a node and read all data despite the root key"
        );
    }
    Ok(())
}
