//! Counts failed logins for each client address, and throttles addresses that have too many
//! (brute-force protection).
//!
//! A failed login is a wrong secret or signature, an unknown key id, or a forged link. An expired
//! or revoked credential is not a guess, and does not count.
//!
//! 1. Beyond the limit for a minute, each failed login of an address is answered after a [`DELAY`].
//! 2. A delay does not stop a client that guesses in parallel, and a secret that a person has
//!    chosen may be weak: that of the root key, or of a key with a chosen id. So an address that
//!    reaches the limit with wrong secrets for such a key is refused that key for the rest of the
//!    minute, whether its secret is right or wrong.
//! 3. All other secrets are random and cannot be guessed. So a valid admin key, generated key or
//!    link is never refused or delayed, and a stranger cannot lock it out.
//! 4. A connection whose previous request had that key gets twice the limit. A stranger at the same
//!    address cannot use up the second half, unless a proxy sends the requests of both over one
//!    connection.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_server::pool::{Client, subnet_of};
use gossip_cdn_server::request::{AUDIT, Sender};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use super::Denial;
use super::principal::ROOT;

/// The default limit of failed logins for each address and minute.
pub const FAILED_LOGINS: u32 = 20;
/// All counts are reset after this time.
const WINDOW: Duration = Duration::from_mins(1);
/// How long a throttled client waits for its answer.
const DELAY: Duration = Duration::from_secs(1);
/// The maximum number of entries in the table: about a megabyte. A full table is cleared, which
/// locks nobody out.
const MAX_ENTRIES: usize = 16_384;

/// The failed logins of the current minute. All workers share it.
#[derive(Debug)]
pub struct Throttle {
    /// The limit for each address and minute; 0 turns throttling off.
    limit: u32,
    window: Mutex<Window>,
    /// Counts all failed logins, including those that were refused without a check of the secret.
    pub failed_logins: Counter,
}

#[derive(Debug)]
struct Window {
    since: Instant,
    /// The failed logins of each subnet, separately for each key with a chosen secret and for all
    /// other credentials.
    counts: BTreeMap<(IpAddr, Option<u64>), u32>,
    has_warned: bool,
}

impl Window {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            counts: BTreeMap::new(),
            has_warned: false,
        }
    }
}

impl Throttle {
    pub(crate) fn new(limit: u32) -> Self {
        Self {
            limit,
            window: Mutex::new(Window::new()),
            failed_logins: Counter::default(),
        }
    }

    /// Returns whether the sender has made too many wrong guesses in the current minute at the
    /// secret of an access key, which the number `key` identifies. A limit of 0 turns throttling
    /// off.
    pub fn blocks(&self, sender: Sender, key: u64) -> bool {
        if self.limit == 0 {
            return false;
        }
        // A connection that has already proved the key gets twice the limit, so that a stranger at
        // the same address cannot lock it out.
        let has_proved_key = sender.previous == Some(Client::Key(key));
        let limit = if has_proved_key {
            self.limit.saturating_mul(2)
        } else {
            self.limit
        };

        let window = self.window.lock();
        let Some(&count) = window.counts.get(&(subnet_of(sender.address), Some(key))) else {
            return false;
        };
        count >= limit && window.since.elapsed() < WINDOW
    }

    /// Fails, after a delay, if the sender has made too many guesses at the key with the number
    /// `key`.
    ///
    /// The result must not depend on the secret, so call this immediately before or after the
    /// secret is checked, without waiting for the client in between.
    pub async fn admit(&self, sender: Sender, key: u64) -> Result<(), Denial> {
        if !self.blocks(sender, key) {
            return Ok(());
        }
        self.failed_logins.inc();
        tokio::time::sleep(DELAY).await;
        Err(Denial::Throttled)
    }

    /// Counts a failed login, and delays the caller if the sender is over the limit. `key` is the
    /// key that the client named, if it has a chosen secret.
    pub async fn on_failed_login(&self, sender: Sender, key: Option<u64>) {
        let count = self.count_failure(sender.address, key);
        if self.limit > 0 && count > self.limit {
            tokio::time::sleep(DELAY).await;
        }
    }

    /// Counts a failed login, and returns how many the subnet of `address` has had for `key` in the
    /// current minute. Warns once a minute if an address reaches the limit.
    fn count_failure(&self, address: IpAddr, key: Option<u64>) -> u32 {
        self.failed_logins.inc();
        let mut window = self.window.lock();
        if window.since.elapsed() >= WINDOW {
            *window = Window::new();
        } else if window.counts.len() >= MAX_ENTRIES {
            window.counts.clear();
        }
        let counter = window.counts.entry((subnet_of(address), key)).or_default();
        *counter = counter.saturating_add(1);
        let count = *counter;

        // The warning is logged even if throttling is off.
        let warning_threshold = if self.limit == 0 {
            FAILED_LOGINS
        } else {
            self.limit
        };
        if count >= warning_threshold && !window.has_warned {
            window.has_warned = true;
            drop(window);
            tracing::warn!(
                target: AUDIT,
                client = %address,
                count,
                root_key = key == Some(ROOT),
                "many failed logins from one address within a minute"
            );
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Sender {
        Sender {
            address: address.parse().unwrap(),
            previous: None,
        }
    }

    /// Fails to log in so many times, and returns the seconds that this took.
    async fn guess(throttle: &Throttle, sender: Sender, key: Option<u64>, times: u32) -> u64 {
        let start = Instant::now();
        for _ in 0..times {
            throttle.on_failed_login(sender, key).await;
        }
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_guesses_at_the_root_key_block_it_and_only_for_their_subnet_and_minute() {
        let throttle = Throttle::new(3);
        let stranger = at("2001:db8::1");
        assert_eq!(guess(&throttle, stranger, None, 10).await, 7);
        assert!(!throttle.blocks(stranger, ROOT));
        guess(&throttle, stranger, Some(ROOT), 3).await;
        assert_eq!(
            [stranger, at("2001:db8::2"), at("2001:db8:1::1")]
                .map(|sender| throttle.blocks(sender, ROOT)),
            [true, true, false]
        );
        tokio::time::advance(WINDOW).await;
        assert!(!throttle.blocks(stranger, ROOT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_had_the_root_key_keeps_it_until_it_guesses_too() {
        let throttle = Throttle::new(3);
        let stranger = at("192.0.2.1");
        let operator = Sender {
            previous: Some(Client::Key(ROOT)),
            ..stranger
        };
        guess(&throttle, stranger, Some(ROOT), 3).await;
        for _ in 0..10 {
            assert!(
                throttle.admit(stranger, ROOT).await.is_err()
                    && throttle.admit(operator, ROOT).await.is_ok()
            );
        }
        guess(&throttle, operator, Some(ROOT), 3).await;
        assert!(throttle.blocks(operator, ROOT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_of_zero_only_counts() {
        let throttle = Throttle::new(0);
        let stranger = at("192.0.2.1");
        assert_eq!(guess(&throttle, stranger, Some(ROOT), 100).await, 0);
        assert_eq!(
            (
                throttle.blocks(stranger, ROOT),
                throttle.failed_logins.get()
            ),
            (false, 100)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_table_is_bounded() {
        let throttle = Throttle::new(3);
        for number in 0..20_000_u32 {
            throttle.count_failure(number.to_be_bytes().into(), None);
        }
        assert!(throttle.window.lock().counts.len() <= MAX_ENTRIES);
    }
}
