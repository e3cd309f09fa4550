//! Greets the peers in the configuration, and keeps a running node in touch with them.
//!
//! 1. Names are resolved for every round, and a name stands for all its addresses. It has answered
//!    if all those of one family have, because a node may listen on only one.
//! 2. A running node greets its peers at its start, every two seconds while one of them is not a
//!    live member, and otherwise twice a minute. So the configuration outranks the addresses that
//!    it remembers.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::model::admission::Network;
use gossip_cdn_protocol::{MemberState, NetworkId, NodeId};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_runtime::greeting::{Credential, Presence, Standing};
use gossip_cdn_runtime::peers::Greeter;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::address::resolve;

/// Most addresses of one name that are called.
const MAX_ADDRESSES: usize = 64;
/// How often a running node looks whether it misses a peer.
const LOOK: Duration = Duration::from_secs(2);
/// How often it greets them anyway, because a name may have got another address.
const REFRESH: Duration = Duration::from_secs(30);

/// What the peers have said in one round.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) standings: Vec<Standing>,
    /// The peers that have not answered, each with the reason.
    pub(crate) missing: Vec<String>,
}

/// Greets all peers at once.
pub(crate) async fn greet_all(
    peers: &[String],
    greeter: &Greeter,
    credential: &Credential,
) -> Answers {
    let mut all = Answers::default();
    for answers in join_all(peers.iter().map(|peer| greet(peer, greeter, credential))).await {
        all.standings.extend(answers.standings);
        all.missing.extend(answers.missing);
    }
    all
}

async fn greet(peer: &str, greeter: &Greeter, credential: &Credential) -> Answers {
    let name = peer.to_owned();
    // The system's name lookup can block.
    let addresses = spawn_blocking(move || resolve(&name))
        .await
        .unwrap_or_default();
    let call =
        async |address: SocketAddr| (address.is_ipv4(), greeter.greet(address, credential).await);
    let results = join_all(addresses.into_iter().take(MAX_ADDRESSES).map(call)).await;
    let has_answered = |family: bool| {
        let mut of_family = results
            .iter()
            .filter(|(is_ipv4, _)| *is_ipv4 == family)
            .peekable();
        of_family.peek().is_some() && of_family.all(|(_, result)| result.is_ok())
    };
    let errors = results
        .iter()
        .filter_map(|(_, result)| result.as_ref().err());
    let why = match errors.max_by_key(|error| **error != CallError::Unreachable) {
        None => "the name does not resolve".to_owned(),
        Some(CallError::Unreachable | CallError::AnotherNode(_)) => "no answer".to_owned(),
        Some(CallError::Busy) => "not ready to answer".to_owned(),
        Some(CallError::Refused(why) | CallError::Malformed(why)) => why.clone(),
        Some(CallError::Incompatible(error)) => error.to_string(),
    };
    let missing = Vec::from_iter(
        (!has_answered(true) && !has_answered(false)).then(|| format!("{peer} ({why})")),
    );
    Answers {
        standings: results
            .into_iter()
            .filter_map(|(_, result)| result.ok())
            .collect(),
        missing,
    }
}

/// What a running node needs to stay in touch with its peers.
pub(crate) struct Seeds {
    pub(crate) peers: Vec<String>,
    pub(crate) network: Network,
    pub(crate) driver: Handle,
    /// Takes the id of an older network with the same secret.
    pub(crate) older_network: watch::Sender<Option<NetworkId>>,
}

impl Seeds {
    /// Runs for ever.
    pub(crate) async fn run(self, greeter: Greeter) {
        let mut logged = Vec::new();
        loop {
            // The core does not answer while the store is being reopened.
            let Ok(Some(presence)) = self.driver.look(|node, _| Presence::of(node)).await else {
                sleep(LOOK).await;
                continue;
            };
            let Answers { standings, missing } = greet_all(
                &self.peers,
                &greeter,
                &Credential::Member(Box::new(presence)),
            )
            .await;
            let met: Option<Vec<NodeId>> =
                join_all(standings.into_iter().map(|standing| self.take(standing)))
                    .await
                    .into_iter()
                    .collect();
            if missing != logged && !missing.is_empty() {
                tracing::info!("cannot meet these peers: {}", missing.join(", "));
            }
            logged = missing;
            let until = Instant::now() + REFRESH;
            sleep(LOOK).await;
            while logged.is_empty() && Instant::now() < until && self.are_alive(met.clone()).await {
                sleep(LOOK).await;
            }
        }
    }

    /// Acts on an answer. Returns the peer's id if it is a member.
    async fn take(&self, standing: Standing) -> Option<NodeId> {
        let older = match standing {
            Standing::Member(presence, _) if presence.network == self.network.id => {
                return self
                    .driver
                    .meet(presence.claim)
                    .await
                    .ok()?
                    .ok()
                    .map(|member| member.id);
            }
            Standing::Member(presence, _) => presence
                .is_older_than(self.network)
                .then_some(presence.network)?,
            Standing::Stopped { network, older } => {
                (network == self.network.id).then_some(older)?
            }
            Standing::Newcomer(_) => return None,
        };
        self.older_network.send_replace(Some(older));
        None
    }

    async fn are_alive(&self, members: Option<Vec<NodeId>>) -> bool {
        let Some(members) = members else { return false };
        let look = self.driver.look(move |node, _| {
            members.iter().all(|id| {
                node.membership()
                    .member(*id)
                    .is_some_and(|member| member.state == MemberState::Alive)
            })
        });
        look.await.unwrap_or(false)
    }
}
