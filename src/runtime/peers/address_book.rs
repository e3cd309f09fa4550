//! Remembers the addresses behind the host names of members, so that nodes reach each other while
//! DNS is down. RFC 8767 does the same for resolvers, as "serving stale data".
//!
//! 1. A name is looked up again for every connection, and its latest answer is remembered. If the
//!    lookup fails or is slow, the connection uses the answer before.
//! 2. A remembered name has at most one lookup under way, so a resolver that hangs blocks few
//!    threads.
//! 3. A name is remembered only after the expected node has answered there.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::threads;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long the connections to a remembered name wait for its lookup. A guess: a nearby resolver
/// needs milliseconds, and a probe of the failure detector must still succeed after this wait.
const LOOKUP_WAIT: Duration = Duration::from_millis(200);
/// For how long an answer counts as current, unless a later lookup fails. It covers a resolver that
/// is always slower than [`LOOKUP_WAIT`].
const CURRENT_FOR: Duration = Duration::from_secs(5);
/// The most names that are remembered.
const MAX_NAMES: usize = 4096;
/// A full book forgets only names that went unused for this long. So a member that keeps taking new
/// names cannot push the others out.
const UNUSED_AFTER: Duration = Duration::from_hours(1);

/// The addresses of each remembered name, which is `host:port`.
pub type Addresses = BTreeMap<String, Vec<SocketAddr>>;

/// The names of members, and their last known addresses. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct AddressBook {
    entries: Arc<Mutex<BTreeMap<String, Entry>>>,
    /// Signals that the addresses of a name have changed.
    changes: watch::Sender<()>,
}

#[derive(Debug)]
struct Entry {
    addresses: Vec<SocketAddr>,
    /// When the latest lookup has ended, if it has succeeded.
    confirmed: Option<Instant>,
    /// When a connection has last asked for the name.
    used: Instant,
    lookup: Option<Lookup>,
}

/// A lookup that has begun.
#[derive(Debug, Clone)]
struct Lookup {
    began: Instant,
    /// Its sender is dropped when the lookup ends.
    end: watch::Receiver<()>,
}

/// Where to find a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resolved {
    pub(super) addresses: Vec<SocketAddr>,
    /// Whether DNS has just confirmed them. Otherwise they may belong to another node by now.
    pub(super) is_current: bool,
}

impl Entry {
    fn new(addresses: Vec<SocketAddr>) -> Self {
        Self {
            addresses,
            confirmed: None,
            used: Instant::now(),
            lookup: None,
        }
    }
}

impl AddressBook {
    /// Returns the addresses of `name`. `look_up` asks DNS for them, and may outlast this call.
    ///
    /// For a remembered name, this waits until the lookup is [`LOOKUP_WAIT`] old, and then makes do
    /// with the earlier addresses. For any other name, it returns the result of the lookup.
    pub(super) async fn resolve(
        &self,
        name: &str,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Resolved> {
        if !self.entries.lock().contains_key(name) {
            return Ok(Resolved {
                addresses: look_up.await?,
                is_current: true,
            });
        }
        if let Some(mut lookup) = self.join_lookup(name, look_up) {
            // Whether the lookup ends in time or not, the entry then has the best known addresses.
            drop(timeout_at(lookup.began + LOOKUP_WAIT, lookup.end.changed()).await);
        }

        let entries = self.entries.lock();
        let entry = entries.get(name).ok_or(io::ErrorKind::HostUnreachable)?;
        Ok(Resolved {
            addresses: entry.addresses.clone(),
            is_current: entry
                .confirmed
                .is_some_and(|time| time.elapsed() < CURRENT_FOR),
        })
    }

    /// Returns the lookup of `name` that is under way. If there is none, starts `look_up` in a task
    /// and returns that. Returns `None` if the name is not remembered.
    fn join_lookup(
        &self,
        name: &str,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> Option<Lookup> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(name)?;
        entry.used = Instant::now();
        // `has_changed` fails once the sender is dropped, which is when the lookup has ended.
        if let Some(lookup) = &entry.lookup
            && lookup.end.has_changed().is_ok()
        {
            return Some(lookup.clone());
        }

        let (under_way, end) = watch::channel(());
        let book = self.clone();
        let name = name.to_owned();
        threads::spawn(async move {
            book.on_lookup(&name, look_up.await.unwrap_or_default());
            drop(under_way);
        });
        let began = Instant::now();
        Some(entry.lookup.insert(Lookup { began, end }).clone())
    }

    /// Records the result of a lookup. If `addresses` is empty, the lookup has failed, and the
    /// earlier addresses stay.
    fn on_lookup(&self, name: &str, addresses: Vec<SocketAddr>) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(name) else {
            return;
        };
        if addresses.is_empty() {
            // The addresses no longer count as confirmed. Only the first failure in a row is
            // logged.
            if entry.confirmed.take().is_some() {
                tracing::warn!(
                    name,
                    "a member's name does not resolve; using its last address"
                );
            }
            return;
        }

        // Many name servers rotate their answers, which is no change.
        let is_same = addresses.len() == entry.addresses.len()
            && addresses.iter().all(|new| entry.addresses.contains(new));
        entry.addresses = addresses;
        entry.confirmed = Some(Instant::now());
        if !is_same {
            self.changes.send_replace(());
        }
    }

    /// Remembers `name` from now on, because the expected node has answered at one of its
    /// `addresses`. Does nothing if the name is an IP address, is remembered already, or finds no
    /// room after the unused names were dropped.
    pub(super) fn on_connected(&self, name: &str, addresses: Vec<SocketAddr>) {
        let is_literal = name.parse::<SocketAddr>().is_ok();
        if is_literal {
            return;
        }
        let mut entries = self.entries.lock();
        if entries.contains_key(name) {
            return;
        }
        if entries.len() >= MAX_NAMES {
            entries.retain(|_, entry| entry.used.elapsed() < UNUSED_AFTER);
        }
        if entries.len() >= MAX_NAMES {
            return;
        }
        let entry = Entry {
            confirmed: Some(Instant::now()),
            ..Entry::new(addresses)
        };
        entries.insert(name.to_owned(), entry);
        self.changes.send_replace(());
    }

    /// Returns all that is remembered.
    pub fn addresses(&self) -> Addresses {
        let entries = self.entries.lock();
        entries
            .iter()
            .map(|(name, entry)| (name.clone(), entry.addresses.clone()))
            .collect()
    }

    /// Replaces all that is remembered by the [`Self::addresses`] of an earlier process.
    pub fn restore(&self, addresses: Addresses) {
        *self.entries.lock() = addresses
            .into_iter()
            .take(MAX_NAMES)
            .map(|(name, addresses)| (name, Entry::new(addresses)))
            .collect();
    }

    /// Returns a receiver that is notified whenever [`Self::addresses`] changes.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::sleep;

    use super::*;

    const NAME: &str = "node.example:7701";

    fn at(last_byte: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, last_byte], 7701).into()]
    }

    fn resolved(last_byte: u8, is_current: bool) -> Resolved {
        Resolved {
            addresses: at(last_byte),
            is_current,
        }
    }

    async fn failure() -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other("no such name"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_fails_has_its_last_address_once_its_node_has_answered() {
        let book = AddressBook::default();
        book.resolve(NAME, ready(Ok(at(1)))).await.unwrap();
        book.resolve(NAME, failure()).await.unwrap_err();

        book.on_connected(NAME, at(1));
        let moved = book.resolve(NAME, ready(Ok(at(2)))).await.unwrap();
        assert_eq!(moved, resolved(2, true));
        let remembered = book.resolve(NAME, failure()).await.unwrap();
        assert_eq!(remembered, resolved(2, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_resolver_that_hangs_is_asked_once_and_delays_only_the_first_connections() {
        let book = AddressBook::default();
        book.restore([(NAME.to_owned(), at(1))].into());
        let start = Instant::now();
        let first = book.resolve(NAME, pending()).await.unwrap();
        let second = book.resolve(NAME, ready(Ok(at(2)))).await.unwrap();
        assert_eq!([first, second], [resolved(1, false), resolved(1, false)]);
        assert_eq!(start.elapsed(), LOOKUP_WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_serves_the_next_connection_and_is_announced() {
        let book = AddressBook::default();
        book.on_connected(NAME, at(1));
        let changes = book.subscribe();
        let slow = async || {
            sleep(2 * LOOKUP_WAIT).await;
            Ok(at(2))
        };
        let early = book.resolve(NAME, slow()).await.unwrap();
        assert_eq!(early.addresses, at(1));
        assert!(!changes.has_changed().unwrap());

        sleep(2 * LOOKUP_WAIT).await;
        assert_eq!(book.resolve(NAME, slow()).await.unwrap(), resolved(2, true));
        assert!(changes.has_changed().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_book_forgets_only_unused_names_and_an_ip_address_is_no_name() {
        let book = AddressBook::default();
        book.on_connected("10.0.0.1:7701", at(1));
        assert!(book.addresses().is_empty());

        book.on_connected(NAME, at(1));
        for number in 1..MAX_NAMES {
            book.on_connected(&format!("other-{number}:7701"), at(2));
        }
        book.on_connected("newcomer:7701", at(3));
        assert!(!book.addresses().contains_key("newcomer:7701"));

        sleep(UNUSED_AFTER).await;
        book.resolve(NAME, failure()).await.unwrap();
        book.on_connected("newcomer:7701", at(3));
        let names = Vec::from_iter(book.addresses().into_keys());
        assert_eq!(names, ["newcomer:7701", NAME]);
    }
}
