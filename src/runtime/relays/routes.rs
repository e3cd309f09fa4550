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
use crate::peers::address_book::AddressBook;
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

/// How to reach one hidden member.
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
    /// Unique among the routes of this node.
    number: u64,
    since: Instant,
}

impl Route {
    /// Returns the relay that has won the latest race, while it is still preferred.
    fn preferred_relay(&self) -> Option<&Winner> {
        let winner = self.winner.as_ref()?;
        (winner.since.elapsed() < RELAY_PREFERENCE).then_some(winner)
    }
}

impl Path {
    /// Returns the path through `relay`, as seen from the node `own_id`. If that node is the relay
    /// itself, it uses one of the standby connections that the target keeps open to it.
    fn through(relay: Target, own_id: NodeId) -> Self {
        if relay.id == Some(own_id) {
            Self::Standby
        } else {
            Self::Relay(relay)
        }
    }
}

/// The relay through which the latest connection to a member got through.
#[derive(Debug, Clone)]
struct Winner {
    path: Path,
    /// When the preference for a relay began.
    since: Instant,
    /// How long it took to connect.
    took: Duration,
}

/// The relays to which this node keeps standby connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct OwnRelays {
    /// This node's key. When it changes, the standby connections must be opened again.
    key: Option<NodeId>,
    pub(super) relays: Vec<Target>,
}

/// Another member that has relays.
pub(crate) struct HiddenMember {
    pub(crate) key: NodeId,
    /// Its relays, which may include this node.
    pub(crate) relays: Vec<Target>,
    /// Whether one of its relays belongs to the founder, or to its own owner.
    pub(crate) has_trusted_relay: bool,
}

/// How this node reaches the members. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    /// By the key of the member.
    table: Arc<RwLock<BTreeMap<NodeId, Route>>>,
    /// How many generations have begun.
    generations: Arc<AtomicU64>,
    pub(super) own: watch::Sender<OwnRelays>,
    pub(crate) standbys: Arc<Standbys>,
    /// While it is cut, no route leads to any node.
    pub uplink: Uplink,
    /// The last known addresses of the members that have host names.
    pub address_book: AddressBook,
}

impl Routes {
    /// Returns routes that know no relays, and so try only the direct path to a member. They share
    /// the address book with these.
    pub(crate) fn without_relays(&self) -> Self {
        Self {
            address_book: self.address_book.clone(),
            ..Self::default()
        }
    }

    /// Updates the routes to other members, and this node's own relays, from the member list.
    pub(crate) fn update(&self, members: &Membership) {
        let me = members.me();
        let hidden_members = members
            .others()
            .filter(|(member, _)| !member.relays().is_empty())
            .map(|(member, _)| HiddenMember {
                key: member.key_id(),
                relays: members.relays_to(member),
                has_trusted_relay: members.is_hidden(member.id),
            });
        self.replace(me.id, hidden_members);

        let own_relays = OwnRelays {
            key: Some(me.key_id()),
            relays: members.own_relays(),
        };
        self.own.send_if_modified(|current| {
            let has_changed = *current != own_relays;
            *current = own_relays;
            has_changed
        });
    }

    /// Replaces the table with routes to `members`. A route that has lost none of its relays keeps
    /// its generation, and so its pooled connections.
    pub(crate) fn replace(&self, own_id: NodeId, members: impl IntoIterator<Item = HiddenMember>) {
        let mut table = self.table.write();
        let mut old_table = std::mem::take(&mut *table);
        for member in members {
            let relays: Vec<Path> = member
                .relays
                .into_iter()
                .map(|relay| Path::through(relay, own_id))
                .collect();
            let (generation, winner) = match old_table.remove(&member.key) {
                Some(old) if old.relays.iter().all(|relay| relays.contains(relay)) => {
                    (old.generation, old.winner)
                }
                Some(_) | None => (self.next_generation(), None),
            };
            let route = Route {
                relays,
                generation,
                has_trusted_relay: member.has_trusted_relay,
                winner,
            };
            table.insert(member.key, route);
        }
    }

    /// Begins a new generation now.
    fn next_generation(&self) -> Generation {
        Generation {
            number: self.generations.fetch_add(1, Ordering::Relaxed),
            since: Instant::now(),
        }
    }

    /// Returns the generation of the route to the node with that `key`, or `None` if it has no
    /// relays.
    pub(crate) fn generation(&self, key: NodeId) -> Option<u64> {
        self.table
            .read()
            .get(&key)
            .map(|route| route.generation.number)
    }

    /// Renews the route to `target`, because a call that began at `begun` has got no answer. Later
    /// calls then open new connections, and try the direct path first.
    ///
    /// A call from before the last renewal is ignored, so calls that fail together renew the route
    /// only once.
    pub(crate) fn on_unanswered(&self, target: &Target, begun: Instant) {
        let mut table = self.table.write();
        if let Some(key) = target.key
            && let Some(route) = table.get_mut(&key)
            && route.generation.since <= begun
        {
            route.generation = self.next_generation();
            route.winner = None;
        }
    }

    /// Returns the paths to try for a connection to the node with that `key`, or `None` if it has
    /// no relays. The direct path goes first, unless a relay has won recently.
    pub(crate) fn plan(&self, key: NodeId) -> Option<Plan> {
        let table = self.table.read();
        let route = table.get(&key)?;
        let (first, head_start) = match route.preferred_relay() {
            Some(winner) => {
                let head_start = (winner.took * 2).clamp(HEAD_START, MAX_HEAD_START);
                (winner.path.clone(), head_start)
            }
            None => (Path::Direct, HEAD_START),
        };

        let all_paths = route.relays.iter().chain([&Path::Direct]);
        let others = all_paths.filter(|path| **path != first).cloned().collect();
        Some(Plan {
            first,
            head_start,
            others,
        })
    }

    /// Records that `path` was the first to connect to the node with that `key`, and how long it
    /// `took`. A relay that wins in this way is tried first for a while.
    pub(crate) fn on_connected(&self, key: NodeId, path: Path, took: Duration) {
        let mut table = self.table.write();
        let Some(route) = table.get_mut(&key) else {
            return;
        };
        // Without a winner, the direct path goes first. An untrusted relay is never preferred to
        // it.
        if path == Path::Direct || !route.has_trusted_relay {
            route.winner = None;
            return;
        }

        // A repeated win keeps the time of the first one. So the preference expires, and the direct
        // path regularly gets its turn.
        let since = match route.preferred_relay() {
            Some(previous) => previous.since,
            None => Instant::now(),
        };
        route.winner = Some(Winner { path, since, took });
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
            [HiddenMember {
                key: hidden,
                relays: vec![relay(me), relay(other)],
                has_trusted_relay: true,
            }],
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
        routes.replace(
            me,
            [HiddenMember {
                key: hidden,
                relays: vec![relay(me)],
                has_trusted_relay: false,
            }],
        );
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
        routes.replace(
            me.id.unwrap(),
            [HiddenMember {
                key,
                relays: vec![me],
                has_trusted_relay: true,
            }],
        );
        let first = routes.generation(key);
        tokio::time::advance(HEAD_START).await;
        let [second, third] = [(); 2].map(|()| {
            routes.on_unanswered(&hidden, begun);
            routes.generation(key)
        });
        assert!(first != second && second == third);
    }
}
