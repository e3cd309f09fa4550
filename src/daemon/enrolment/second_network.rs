//! Stops a node whose secret has founded two networks, if its own is the later one.
//!
//! That happens when a node without a list of peers loses its disk. The node serves nothing from
//! then on, also after a restart, and keeps all its data. With another secret, its network is no
//! longer the second one and runs again.

use gossip_cdn_platform::net::Listener;
use gossip_cdn_runtime::greeting::Standing;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_service::readiness::joining::Meeting;
use gossip_cdn_store::Identity;

use super::waiting_room::WaitingRoom;
use crate::StartError;
use crate::config::NodeConfig;

/// Returns whether the node still has the secret with which it has met the older network.
pub(crate) fn has_same_secret(meeting: Meeting, identity: &Identity) -> bool {
    identity
        .node_credentials
        .as_ref()
        .is_some_and(|credentials| credentials.network == meeting.own)
}

/// Answers every request on `listener` with the reason why the node has stopped: it has met an
/// older network with the same secret, as recorded in `meeting`. Returns only if the server for
/// that cannot start.
pub(crate) async fn refuse_requests(
    meeting: Meeting,
    config: &NodeConfig,
    listener: &Listener,
    identity: &Identity,
) -> StartError {
    let secret = identity
        .node_credentials
        .as_ref()
        .and_then(|credentials| credentials.owner_key())
        .map(|key| key.secret());
    let opened = WaitingRoom::open(
        config,
        listener,
        identity.secret,
        secret,
        Unreadiness::SecondNetwork,
    );
    let room = match opened {
        Ok(room) => room,
        Err(error) => return StartError::System(error),
    };

    room.set_standing(Standing::Stopped {
        network: meeting.own.id,
        older: meeting.older,
    });
    let reason = format!(
        "This node has stopped serving, because its network {} was created after the network \
         {}, which has the same secret. Nothing was deleted. Move its data folder aside, and \
         start it with the list of all peers (--peers): it then joins the older network. To \
         read the files in the old folder, start a node on it on another port, with a new \
         secret, and with the present one in GOSSIP_CDN_OLD_SECRET.",
        meeting.own.id, meeting.older
    );
    room.set_reason(&reason);
    tracing::error!("{reason}");
    std::future::pending().await
}
