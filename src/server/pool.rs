//! A counting semaphore that shares a limited resource fairly among clients, such as upload slots
//! or buffer memory.
//!
//! The rule is the dynamic threshold of shared-memory switches (Choudhury and Hahne, 1998): a
//! client may hold at most three times as much as it leaves free. It reserves capacity for
//! latecomers, and never takes a permit back.
//!
//! 1. A lone key gets three quarters of a pool. A second key gets three quarters of the rest, and
//!    so on.
//! 2. A client that holds nothing gets its first permit if the pool has room for it.
//! 3. All clients without a key count as one client, so together they leave a quarter for keys.
//!    They divide their share by the same rule.
//! 4. The clients of an open node cannot be told apart, and may use the whole pool.
//! 5. Nobody waits. A client is refused at once, and has to retry.

mod lines;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use gossip_cdn_model::NodeId;
use parking_lot::Mutex;

pub use self::lines::Lines;

/// How many times as much as it leaves free a client may hold.
const RATIO: usize = 3;

/// Whom a pool charges for a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// Any client of an open node.
    Everybody,
    /// A client that has the access key with this number.
    Key(u64),
    /// All users of that key's presigned URLs and shared links. They have no key, and cannot use up
    /// the key's share.
    Links(u64),
    /// A client without a credential. See [`Client::at`].
    Address(IpAddr),
    /// Another member of the network.
    Node(NodeId),
}

impl Client {
    /// Returns the anonymous client at `address`.
    pub fn at(address: IpAddr) -> Self {
        Self::Address(subnet_of(address))
    }

    /// Returns whether the client has no key of its own.
    pub(crate) fn is_anonymous(self) -> bool {
        matches!(self, Self::Links(_) | Self::Address(_))
    }
}

/// Returns the prefix of an address that identifies a client: all of an IPv4 address, and the /64
/// prefix of an IPv6 address, because a host can choose the rest freely.
pub fn subnet_of(address: IpAddr) -> IpAddr {
    const FIRST_64_BITS: u128 = u128::MAX << 64;
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & FIRST_64_BITS).into(),
    }
}

/// A limited resource. Clones share it.
#[derive(Debug, Clone)]
pub struct Pool(Arc<Mutex<Usage>>);

#[derive(Debug, Default)]
struct Usage {
    capacity: usize,
    used: usize,
    /// How much of `used` anonymous clients hold.
    anonymous: usize,
    /// What each client holds; never 0.
    held: BTreeMap<Client, usize>,
    refusals: u64,
}

/// An amount that a client holds. It returns to the pool when this is dropped.
#[derive(Debug)]
pub struct Permit {
    pool: Pool,
    client: Client,
    amount: usize,
}

impl Pool {
    /// Creates a pool of `capacity` units, such as slots or bytes.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage {
            capacity,
            ..Usage::default()
        })))
    }

    /// Takes `amount` units for `client`. Returns `None` if the client's share or the pool is used
    /// up.
    pub fn take(&self, client: Client, amount: usize) -> Option<Permit> {
        let mut usage = self.0.lock();
        if amount > 0 && !usage.allows(client, amount) {
            usage.refusals += 1;
            return None;
        }
        usage.update(client, |held| held + amount);
        Some(Permit {
            pool: self.clone(),
            client,
            amount,
        })
    }

    /// Returns whether [`Self::take`] would succeed now.
    pub(crate) fn would_allow(&self, client: Client, amount: usize) -> bool {
        self.0.lock().allows(client, amount)
    }

    /// Takes `amount` units without checking the limits, for something that was admitted before a
    /// restart.
    pub fn restore(&self, client: Client, amount: usize) -> Permit {
        self.0.lock().update(client, |held| held + amount);
        Permit {
            pool: self.clone(),
            client,
            amount,
        }
    }

    /// Returns how many units are in use.
    pub fn used(&self) -> usize {
        self.0.lock().used
    }

    /// Returns how often a client was refused.
    pub fn refusals(&self) -> u64 {
        self.0.lock().refusals
    }
}

impl Usage {
    /// Returns whether `client` may take `amount` more units. Apart from its first permit, a client
    /// may hold at most `RATIO` times as much as it leaves free, so that room remains for
    /// latecomers.
    fn allows(&self, client: Client, amount: usize) -> bool {
        let free = self.capacity.saturating_sub(self.used);
        if amount > free {
            return false;
        }
        let held = self.held_by(client);
        match client {
            // The clients of an open node cannot be told apart, and may use the whole pool.
            Client::Everybody => true,
            Client::Key(_) | Client::Node(_) => is_within_share(held, amount, free),
            Client::Links(_) | Client::Address(_) => {
                // Clients without an access key pass the test twice: together as one client of the
                // pool, and each alone within the `room` that their group may still take. `room`
                // solves `anonymous + room = RATIO * (free - room)`.
                let room = free.saturating_mul(RATIO).saturating_sub(self.anonymous) / (RATIO + 1);
                is_within_share(self.anonymous, amount, free) && is_within_share(held, amount, room)
            }
        }
    }

    fn held_by(&self, client: Client) -> usize {
        self.held.get(&client).copied().unwrap_or_default()
    }

    /// Applies `change`, an addition or a subtraction, to what `client` holds and to the totals
    /// that include it.
    fn update(&mut self, client: Client, change: impl Fn(usize) -> usize) {
        self.used = change(self.used);
        if client.is_anonymous() {
            self.anonymous = change(self.anonymous);
        }
        let held = change(self.held_by(client));
        if held == 0 {
            self.held.remove(&client);
        } else {
            self.held.insert(client, held);
        }
    }
}

/// Returns whether a client that has `held` units may take `amount` more of the `free` ones. Its
/// first permit is always within its share. After that, it may hold at most [`RATIO`] times as much
/// as it leaves free.
fn is_within_share(held: usize, amount: usize, free: usize) -> bool {
    let left_free = free.saturating_sub(amount);
    held == 0 || held + amount <= left_free.saturating_mul(RATIO)
}

impl Permit {
    /// Returns the units that the permit holds.
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.pool.0.lock();
        usage.update(self.client, |held| held - self.amount);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address(last: u8) -> Client {
        Client::at(IpAddr::from([192, 0, 2, last]))
    }

    /// Lets the clients take all that they can, one after the other, and returns how much each got.
    fn shares<const N: usize>(capacity: usize, clients: [Client; N]) -> [usize; N] {
        let pool = Pool::new(capacity);
        let permits =
            clients.map(|client| std::iter::from_fn(|| pool.take(client, 1)).collect::<Vec<_>>());
        permits.map(|permits| permits.len())
    }

    #[test]
    fn each_key_leaves_a_quarter_of_what_was_free() {
        assert_eq!(
            shares(256, [1, 2, 3, 4, 5].map(Client::Key)),
            [192, 48, 12, 3, 1]
        );
    }

    #[test]
    fn anonymous_clients_leave_room_for_each_other_and_a_quarter_for_keys() {
        assert_eq!(
            shares(
                256,
                [address(1), Client::Links(1), address(2), Client::Key(1)]
            ),
            [144, 36, 9, 50]
        );
        let pool = Pool::new(256);
        let crowd: Vec<_> = (0..=255)
            .filter_map(|last| pool.take(address(last), 1))
            .collect();
        assert_eq!((crowd.len(), pool.refusals()), (192, 64));
    }

    #[test]
    fn an_open_node_has_no_reserve_and_one_slot_serves_anybody() {
        assert_eq!(shares(256, [Client::Everybody]), [256]);
        for client in [Client::Key(1), Client::Links(1), address(1)] {
            assert_eq!(shares(1, [client, Client::Key(2)]), [1, 0]);
        }
    }

    #[test]
    fn the_addresses_of_one_ipv6_subnet_are_one_client() {
        let client = |address: &str| Client::at(address.parse().unwrap());
        assert_eq!(client("2001:db8:0:1::1"), client("2001:db8:0:1:ffff::2"));
        assert_ne!(client("2001:db8:0:1::1"), client("2001:db8:0:2::1"));
        assert_eq!(client("::ffff:192.0.2.1"), address(1));
    }

    proptest! {
        #[test]
        fn a_key_its_links_and_a_stranger_cannot_take_the_last_slot(
            steps in prop::collection::vec((0..4_usize, 0..16_usize), 0..200)
        ) {
            let pool = Pool::new(16);
            let mut permits = Vec::new();
            for (step, place) in steps {
                match [Client::Key(1), Client::Links(1), address(1)].get(step) {
                    Some(client) => permits.extend(pool.take(*client, 1)),
                    None if place < permits.len() => drop(permits.remove(place)),
                    None => {}
                }
                prop_assert!(pool.take(Client::Key(2), 1).is_some());
                prop_assert_eq!(pool.used(), permits.len());
            }
            drop(permits);
            prop_assert!(pool.0.lock().held.is_empty());
        }
    }
}
