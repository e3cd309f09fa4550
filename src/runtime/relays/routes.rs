//! The routing table: the relays of each hidden member, and the path that has last led to it. The
//! driver writes the table, and every thread that calls other nodes reads it.
//!
//! 1. A caller races all paths to a member, but gives one of them a head start (as in RFC 8305,
//!    "Happy Eyeballs").
//! 2. That is the direct path, unless a relay has won in the last [`RELAY_PREFERENCE`]. So two
//!    hidden nodes in one office talk directly.
//! 3. A route is renewed when one of its relays becomes unusable, or a call gets no answer.
//! 4. If only guests relay for a member, the direct path always goes first. Any guest can make
//!    itself a relay, and must not gain a hold on the traffic between nodes that do not need it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::membership::Membership;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::relay::Standbys;
use crate::uplink::Uplink;

/// How long a relay that has won goes first.
const RELAY_PREFERENCE: Duration = Duration::from_secs(60);
/// The head start of a path whose duration is unknown, and the shortest one; from RFC 8305.
const HEAD_START: Duration = Duration::from_millis(250);
/// The longest head start: half of the time that connecting may take.
const MAX_HEAD_START: Duration = Duration::from_secs(1);

/// How a connection gets to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Path {
    Direct,
    /// Through that relay.
    Relay(Target),
    /// This node is the relay, so it uses a standby connection itself.
    Standby,
}

/// The paths to try for one connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) first: Path,
    /// The other paths begin after this time, or when the first one fails.
    pub(crate) head_start: Duration,
    pub(crate) others: Vec<Path>,
}

#[derive(Debug)]
struct Route {
    relays: Vec<Path>,
    /// The connections of an earlier generation are not used any more.
    generation: Generation,
    has_trusted_relay: bool,
    winner: Option<Winner>,
}

#[derive(Debug, Clone, Copy)]
struct Generation {
    /// Unique in this process.
    number: u64,
    since: Instant,
}

impl Generation {
    fn next() -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        Self {
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            since: Instant::now(),
        }
    }
}

#[derive(Debug, Clone)]
struct Winner {
    path: Path,
    since: Instant,
    took: Duration,
}

/// This node's key, and the relays to which it keeps standby connections.
pub(super) type OwnRelays = (Option<NodeId>, Vec<Target>);

/// The routes to hidden members. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    /// By the key of the member.
    table: Arc<RwLock<BTreeMap<NodeId, Route>>>,
    pub(super) own: watch::Sender<OwnRelays>,
    pub(crate) standbys: Arc<Standbys>,
    /// While it is cut, no route leads to any node.
    pub uplink: Uplink,
}

impl Routes {
    /// Takes the routes from the member list.
    pub(crate) fn update(&self, members: &Membership) {
        let me = members.me();
        let hidden = members
            .others()
            .map(|(member, _)| member)
            .filter(|member| !member.relays().is_empty());
        self.replace(
            me.id,
            hidden.map(|member| {
                (
                    member.key_id(),
                    members.relays_to(member),
                    members.is_hidden(member.id),
                )
            }),
        );
        let own = (Some(me.key_id()), members.own_relays());
        self.own
            .send_if_modified(|held| std::mem::replace(held, own) != *held);
    }

    pub(crate) fn replace(
        &self,
        me: NodeId,
        routes: impl Iterator<Item = (NodeId, Vec<Target>, bool)>,
    ) {
        let mut table = self.table.write();
        let mut before = std::mem::take(&mut *table);
        for (key, relays, has_trusted_relay) in routes {
            let relays = Vec::from_iter(relays.into_iter().map(|relay| {
                if relay.id == Some(me) {
                    Path::Standby
                } else {
                    Path::Relay(relay)
                }
            }));
            let kept = before
                .remove(&key)
                .filter(|route| route.relays.iter().all(|relay| relays.contains(relay)));
            let (generation, winner) = kept.map_or_else(
                || (Generation::next(), None),
                |route| (route.generation, route.winner),
            );
            table.insert(
                key,
                Route {
                    relays,
                    generation,
                    has_trusted_relay,
                    winner,
                },
            );
        }
    }

    /// The generation of the route to the node that has this key; `None` if it has no relays.
    pub(crate) fn generation(&self, key: NodeId) -> Option<u64> {
        self.table
            .read()
            .get(&key)
            .map(|route| route.generation.number)
    }

    /// A call to that node, which has begun at that time, has got no answer.
    pub(crate) fn on_unanswered(&self, target: &Target, begun: Instant) {
        let mut table = self.table.write();
        if let Some(route) = target
            .key
            .and_then(|key| table.get_mut(&key))
            .filter(|route| route.generation.since <= begun)
        {
            (route.generation, route.winner) = (Generation::next(), None);
        }
    }

    /// The paths to the node that has this key; `None` if it has no relays.
    pub(crate) fn plan(&self, key: NodeId) -> Option<Plan> {
        let table = self.table.read();
        let Route { relays, winner, .. } = table.get(&key)?;
        let winner = winner
            .as_ref()
            .filter(|winner| winner.since.elapsed() < RELAY_PREFERENCE);
        let first = winner.map_or(Path::Direct, |winner| winner.path.clone());
        let head_start = winner.map_or(HEAD_START, |winner| {
            (winner.took * 2).clamp(HEAD_START, MAX_HEAD_START)
        });
        let others = relays
            .iter()
            .chain([&Path::Direct])
            .filter(|path| **path != first)
            .cloned()
            .collect();
        Some(Plan {
            first,
            head_start,
            others,
        })
    }

    /// That path has led to the node first, and took so long.
    pub(crate) fn on_connected(&self, key: NodeId, path: Path, took: Duration) {
        if let Some(route) = self.table.write().get_mut(&key) {
            let since = route
                .winner
                .as_ref()
                .map(|winner| winner.since)
                .filter(|since| since.elapsed() < RELAY_PREFERENCE);
            route.winner = (path != Path::Direct && route.has_trusted_relay).then(|| Winner {
                path,
                since: since.unwrap_or_else(Instant::now),
                took,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_relay_goes_first_only_while_it_is_usable_and_has_won_lately() {
        let [me, hidden, other] = [1, 2, 3].map(|key| NodeId::from_public_key(&[key; 32]));
        let relay = |id| Target::new(Some(id), "http://relay".into());
        let routes = Routes::default();
        let through = Path::Relay(relay(other));
        let first = || routes.plan(hidden).map(|plan| plan.first);
        assert_eq!(first(), None);

        routes.replace(
            me,
            [(hidden, vec![relay(me), relay(other)], true)].into_iter(),
        );
        assert_eq!(
            routes.plan(hidden),
            Some(Plan {
                first: Path::Direct,
                head_start: HEAD_START,
                others: vec![Path::Standby, through.clone()]
            })
        );
        for expected in [through.clone(), Path::Direct] {
            routes.on_connected(hidden, through.clone(), HEAD_START);
            tokio::time::advance(RELAY_PREFERENCE / 2).await;
            assert_eq!(first(), Some(expected));
        }

        routes.on_connected(hidden, through, HEAD_START);
        let generation = routes.generation(hidden);
        routes.replace(me, [(hidden, vec![relay(me)], false)].into_iter());
        assert_eq!(first(), Some(Path::Direct));
        routes.on_connected(hidden, Path::Standby, HEAD_START);
        assert_eq!(
            first(),
            Some(Path::Direct),
            "a guest's relay never goes first"
        );
        assert_ne!(
            routes.generation(hidden),
            generation,
            "pooled connections through the other relay are not used any more"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_fail_together_renew_a_route_once() {
        let [me, hidden] = [1, 2]
            .map(|key| Target::new(Some(NodeId::from_public_key(&[key; 32])), "http://a".into()));
        let routes = Routes::default();
        let key = hidden.key.unwrap();
        let begun = Instant::now();
        routes.replace(me.id.unwrap(), [(key, vec![me], true)].into_iter());
        let first = routes.generation(key);
        tokio::time::advance(HEAD_START).await;
        let [second, third] = [(); 2].map(|()| {
            routes.on_unanswered(&hidden, begun);
            routes.generation(key)
        });
        assert!(first != second && second == third);
    }
}
