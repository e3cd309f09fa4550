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
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::model::admission::Network;
use gossip_cdn_protocol::{MemberState, NetworkId, NodeId};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_runtime::greeting::{Credential, Presence, Standing};
use gossip_cdn_runtime::peers::Greeter;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::address::resolve;

/// Most addresses of one name that are called.
const MAX_ADDRESSES: usize = 64;
/// How often a running node checks that its peers are live members.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often it greets its peers in any case, because a name may resolve to a new address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The peers' answers to one round of greetings.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) standings: Vec<Standing>,
    /// The peers that have not answered, each with the reason.
    pub(crate) missing: Vec<String>,
}

/// Greets all peers concurrently, and returns their answers.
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

/// Greets all addresses of one peer concurrently. The peer counts as missing unless all its IPv4
/// addresses or all its IPv6 addresses answer.
async fn greet(peer: &str, greeter: &Greeter, credential: &Credential) -> Answers {
    let name = peer.to_owned();
    // The system's name lookup can block.
    let mut addresses = spawn_blocking(move || resolve(&name))
        .await
        .unwrap_or_default();
    addresses.truncate(MAX_ADDRESSES);

    let calls = addresses
        .iter()
        .map(|address| greeter.greet(*address, credential));
    let results = join_all(calls).await;

    let mut standings = Vec::new();
    let mut errors = Vec::new();
    let mut ipv4_answered = Vec::new();
    let mut ipv6_answered = Vec::new();
    for (address, result) in addresses.iter().zip(results) {
        match address {
            SocketAddr::V4(_) => ipv4_answered.push(result.is_ok()),
            SocketAddr::V6(_) => ipv6_answered.push(result.is_ok()),
        }
        match result {
            Ok(standing) => standings.push(standing),
            Err(error) => errors.push(error),
        }
    }

    let all_answered = |family: &[bool]| !family.is_empty() && !family.contains(&false);
    let missing = if all_answered(&ipv4_answered) || all_answered(&ipv6_answered) {
        Vec::new()
    } else {
        vec![format!("{peer} ({})", why_missing(&errors))]
    };
    Answers { standings, missing }
}

/// Explains why a peer is missing, given the errors of the calls to its addresses.
fn why_missing(errors: &[CallError]) -> String {
    // Any other error says more than `Unreachable`.
    let specific = errors
        .iter()
        .rfind(|error| **error != CallError::Unreachable);
    match specific.or(errors.last()) {
        None => "the name does not resolve".to_owned(),
        Some(CallError::Unreachable | CallError::AnotherNode(_)) => "no answer".to_owned(),
        Some(CallError::Busy) => "not ready to answer".to_owned(),
        Some(CallError::Refused(why) | CallError::Malformed(why)) => why.clone(),
        Some(CallError::OtherNetwork) => "it belongs to an open network".to_owned(),
        Some(CallError::Incompatible(error)) => error.to_string(),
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
    /// Keeps the node in touch with its configured peers by greeting them again and again: often
    /// while one of them is not a live member, and rarely otherwise. Never returns.
    pub(crate) async fn run(self, greeter: Greeter) {
        let mut missing = Vec::new();
        loop {
            // Get this node's proof of membership from the protocol core, which does not answer
            // while the store is being reopened.
            let Ok(Some(presence)) = self.driver.look(|node, _| Presence::of(node)).await else {
                sleep(CHECK_INTERVAL).await;
                continue;
            };
            let credential = Credential::Member(Box::new(presence));
            let answers = greet_all(&self.peers, &greeter, &credential).await;

            let standings = answers.standings.into_iter();
            let ids = join_all(standings.map(|standing| self.on_answer(standing))).await;
            // This is `None` unless every peer that has answered is a member.
            let members: Option<Vec<NodeId>> = ids.into_iter().collect();

            if !answers.missing.is_empty() && answers.missing != missing {
                tracing::info!("cannot meet these peers: {}", answers.missing.join(", "));
            }
            missing = answers.missing;

            match members {
                Some(members) if missing.is_empty() => self.wait_while_alive(members).await,
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Handles a peer's answer to a greeting. A member of this network is introduced to the core,
    /// and its id is returned. An older network with the same secret is reported.
    async fn on_answer(&self, standing: Standing) -> Option<NodeId> {
        match standing {
            Standing::Member(presence, _) if presence.network == self.network.id => {
                if let Ok(Ok(member)) = self.driver.meet(presence.claim).await {
                    return Some(member.id);
                }
            }
            Standing::Member(presence, _) if presence.is_older_than(self.network) => {
                self.older_network.send_replace(Some(presence.network));
            }
            // Another node of this network has already met the older one.
            Standing::Stopped { network, older } if network == self.network.id => {
                self.older_network.send_replace(Some(older));
            }
            // Nodes of other networks, and nodes without one, need no action.
            Standing::Member(..) | Standing::Stopped { .. } | Standing::Newcomer(_) => {}
        }
        None
    }

    /// Waits until one of `members` is no longer alive, but at most until the next refresh is due.
    async fn wait_while_alive(&self, members: Vec<NodeId>) {
        let next_refresh = Instant::now() + REFRESH_INTERVAL;
        sleep(CHECK_INTERVAL).await;
        while Instant::now() < next_refresh && self.are_alive(members.clone()).await {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the core considers all these members alive.
    async fn are_alive(&self, members: Vec<NodeId>) -> bool {
        let answer = self.driver.look(move |node, _| {
            members.iter().all(|id| {
                let member = node.membership().member(*id);
                member.is_some_and(|member| member.state == MemberState::Alive)
            })
        });
        answer.await.unwrap_or(false)
    }
}
