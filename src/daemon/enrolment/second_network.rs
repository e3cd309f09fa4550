//! Stops a node whose secret has founded two networks, if its own is the later one.
//!
//! That happens when a node without a list of peers loses its disk. The node serves nothing from
//! then on, also after a restart, and keeps all its data. With another secret, its network is no
//! longer the second one and runs again.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;

use gossip_cdn_runtime::greeting::Standing;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_service::readiness::joining::Meeting;
use gossip_cdn_store::Identity;

use super::waiting_room::WaitingRoom;
use crate::config::NodeConfig;

/// Whether the node still has the secret with which it has met the older network.
pub(crate) fn concerns(meeting: Meeting, identity: &Identity) -> bool {
    identity
        .node_credentials
        .as_ref()
        .is_some_and(|credentials| credentials.network == meeting.own)
}

/// Refuses all requests for ever, and says why.
pub(crate) async fn stand_still(
    meeting: Meeting,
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
        network: meeting.own.id,
        older: meeting.older,
    });
    let reason = format!(
        "This node has stopped serving, because its network {} was created after the network \
         {}, which has the same secret. Nothing was deleted. Move its data folder aside, and \
         start it with the list of all peers (--peers): it then joins the older network. To \
         read the files in the old folder, start a node on it with a new secret and on \
         another port.",
        meeting.own.id, meeting.older
    );
    room.explain(&reason);
    tracing::error!("{reason}");
    std::future::pending().await
}
