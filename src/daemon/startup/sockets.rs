//! Opens the store and the sockets of a node. Which of them comes first depends on the node.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::path::Path;

use gossip_cdn_platform::net::Listener;
use gossip_cdn_runtime::peers::lan::{Lan, Segment};
use gossip_cdn_store::{Store, Writer};

use crate::StartError;
use crate::address::{self, Advertised, Contacts};
use crate::announcer::Announcer;
use crate::config::NodeConfig;
use crate::enrolment::state_file::StateFile;
use crate::enrolment::{self, second_network};

/// The sockets of a node, and the address at which other nodes reach it.
pub(super) struct Sockets {
    pub(super) listener: Listener,
    pub(super) advertised: Advertised,
    pub(super) lan: Option<Lan>,
}

impl Sockets {
    /// Chooses the node's addresses to suit the nodes that it knows of, and opens its sockets.
    /// `store` is `None` if the data folder is new.
    async fn open(
        config: &NodeConfig,
        listener: Listener,
        store: Option<&Store>,
    ) -> Result<Self, StartError> {
        let contacts = Contacts::gather(config, store)?;
        let listener = contacts.make_reachable(config, listener).await?;
        let listening = listener.local_addr()?;
        let advertised = address::choose_advertised(config, listening, contacts).await?;
        let lan = match config.lan {
            Some(address) => Some(open_lan(address, listening, &advertised.url)?),
            None => None,
        };
        Ok(Self {
            listener,
            advertised,
            lan,
        })
    }
}

/// Opens the store in the data folder `dir`, and the node's sockets. Puts the store into `opened`
/// as soon as it is open.
///
/// Does not return if the node has stopped serving because of an older network with its secret.
pub(super) async fn open_with_store(
    config: &NodeConfig,
    mut listener: Listener,
    dir: &Path,
    state_file: &StateFile,
    announcer: &mut Announcer,
    opened: &mut Option<Store>,
) -> Result<(Store, Writer, Sockets), StartError> {
    let has_peers = !config.peers.is_empty();

    // Where possible the sockets come first, so that a failed start creates no folder.
    if Store::is_new(dir) && !has_peers {
        let sockets = Sockets::open(config, listener, None).await?;
        let (store, writer) = enrolment::open(
            config,
            dir,
            state_file,
            &sockets.listener,
            announcer,
            opened,
        )
        .await?;
        return Ok((store, writer, sockets));
    }

    // Otherwise the store comes first. The addresses of a node depend on the members in its store,
    // and a node with peers may have to answer them before their names resolve.
    if has_peers {
        let contacts = Contacts::gather(config, None)?;
        listener = contacts.make_reachable(config, listener).await?;
    }
    let (store, writer) =
        enrolment::open(config, dir, state_file, &listener, announcer, opened).await?;

    let identity = store.identity();
    if let Some(meeting) = state_file.meeting()
        && second_network::has_same_secret(meeting, &identity)
    {
        announcer.announce(listener.local_addr()?, identity.id);
        return Err(second_network::refuse_requests(meeting, config, &listener, &identity).await);
    }

    let sockets = Sockets::open(config, listener, Some(&store)).await?;
    Ok((store, writer, sockets))
}

/// Opens the socket for heartbeats to `address`, which is the value of `--lan`.
fn open_lan(
    address: SocketAddrV4,
    listening: SocketAddr,
    advertised: &str,
) -> Result<Lan, StartError> {
    let Some(segment) = Segment::of(address, listening, advertised) else {
        let error = io::Error::new(
            ErrorKind::Unsupported,
            "this node listens on an IPv6 address, but heartbeats need IPv4",
        );
        return Err(StartError::Lan(address, error));
    };
    Lan::open(segment).map_err(|error| StartError::Lan(address, error))
}
