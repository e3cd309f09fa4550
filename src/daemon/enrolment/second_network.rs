//! Stops a node whose secret has founded two networks, if its own is the later one.
//!
//! That happens when a node without a list of peers loses its disk. The node serves nothing from
//! then on, also after a restart, and keeps all its data. With another secret, its network is no
//! longer the second one and runs again.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::path::Path;

use gossip_cdn_platform::file::replace;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::model::admission::Network;
use gossip_cdn_runtime::greeting::Standing;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_store::{Identity, checked_json};
use serde::{Deserialize, Serialize};

use super::waiting_room::WaitingRoom;
use crate::config::NodeConfig;

const FILE_NAME: &str = "second-network.json";
const DRAFT_NAME: &str = "second-network.json.new";

/// The content of the file that records the meeting.
#[derive(Serialize, Deserialize)]
pub(crate) struct SecondNetwork {
    pub(crate) own: Network,
    pub(crate) older: NetworkId,
}

impl SecondNetwork {
    pub(super) fn is_recorded(dir: &Path) -> io::Result<bool> {
        dir.join(FILE_NAME).try_exists()
    }

    /// The meeting that the folder records, if it still concerns the node.
    pub(crate) fn read(dir: &Path, identity: &Identity) -> io::Result<Option<Self>> {
        let path = dir.join(FILE_NAME);
        let found: Option<Self> = path
            .try_exists()?
            .then(|| checked_json::from_slice(&std::fs::read(path)?))
            .transpose()?;
        Ok(found.filter(|found| {
            identity
                .node_credentials
                .as_ref()
                .is_some_and(|credentials| credentials.network == found.own)
        }))
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        replace(
            &dir.join(FILE_NAME),
            &dir.join(DRAFT_NAME),
            &checked_json::to_vec(self)?,
        )
        .map(drop)
    }

    /// Refuses all requests for ever, and says why.
    pub(crate) async fn stand_still(
        &self,
        config: &NodeConfig,
        listener: &TcpListener,
        identity: &Identity,
    ) -> io::Result<Infallible> {
        let secret = identity
            .node_credentials
            .as_ref()
            .and_then(|credentials| credentials.owner_key())
            .map(|key| key.secret());
        let room = WaitingRoom::open(
            config,
            listener,
            identity.secret,
            secret,
            Unreadiness::SecondNetwork,
        )?;
        room.show(Standing::Stopped {
            network: self.own.id,
            older: self.older,
        });
        let reason = format!(
            "This node has stopped serving, because its network {} was created after the network \
             {}, which has the same secret. Nothing was deleted. Move its data folder aside, and \
             start it with the list of all peers (--peers): it then joins the older network. To \
             read the files in the old folder, start a node on it with a new secret and on \
             another port.",
            self.own.id, self.older
        );
        room.explain(&reason);
        tracing::error!("{reason}");
        std::future::pending().await
    }
}
