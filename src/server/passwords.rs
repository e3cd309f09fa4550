//! Checks the passwords of sites and of shared links.
//!
//! 1. A check is slow on purpose. So a right password is remembered for some minutes, under a hash:
//!    browsers send it with every file.
//! 2. An address has a budget of wrong guesses. It does not apply to a password that is remembered
//!    for that address.
//! 3. Addresses take turns. So a visitor waits for one guess of each other address, at most.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_platform::password::{hash, verify};
use gossip_cdn_platform::threads::spawn_blocking;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::limiter::Limiter;
use crate::pool::{Client, Lines, subnet_of};

/// For how long the result of a check is remembered.
const REMEMBERED_FOR: Duration = Duration::from_mins(10);
/// How many results are remembered.
const MAX_REMEMBERED: usize = 16_384;
/// How many wrong passwords an address may try in a minute.
const GUESSES: u32 = 10;
/// How many addresses may wait for their turn: a few seconds of work.
const MAX_WAITING: usize = 128;

/// The recent checks at a node.
#[derive(Debug)]
pub struct Passwords {
    /// The results of recent checks, by their [`cache_key`].
    results: Cache<blake3::Hash, CheckResult>,
    guesses: Limiter,
    /// Lets one check run at a time, because a check takes 19 MiB.
    running: Semaphore,
    /// Bounds the addresses whose checks run or wait.
    waiting: Semaphore,
    /// The further checks of those addresses, which `guesses` bounds.
    lines: Lines,
}

#[derive(Debug, Clone, Copy)]
struct CheckResult {
    is_right: bool,
    checked_at: Instant,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            results: memory_cache::new(MAX_REMEMBERED),
            guesses: Limiter::new(GUESSES, Duration::from_mins(1)),
            running: Semaphore::new(1),
            waiting: Semaphore::new(MAX_WAITING),
            lines: Lines::default(),
        }
    }
}

impl Passwords {
    /// Returns whether `hash` was made from `password`. Fails with the time to wait if `address`
    /// has guessed wrong too often, or if too many addresses are waiting.
    pub async fn check(
        &self,
        password: &str,
        hash: &str,
        address: IpAddr,
    ) -> Result<bool, Duration> {
        let key = cache_key(hash, password, address);
        self.results
            .remove_if(&key, |result| result.checked_at.elapsed() > REMEMBERED_FOR);

        // Concurrent requests with the same key share one check.
        let uncached = self.check_uncached(password, hash, address);
        let result = self.results.get_or_insert_async(&key, uncached).await?;
        Ok(result.is_right)
    }

    /// Hashes a new password. This waits for its turn among the checks.
    pub async fn hash(&self, password: String) -> io::Result<String> {
        let _running = self.running.acquire().await;
        spawn_blocking(move || hash(&password)).await?
    }

    /// Waits for its turn, and then verifies a password on a blocking thread. The check costs
    /// `address` one guess, which is refunded if the password is right.
    async fn check_uncached(
        &self,
        password: &str,
        hash: &str,
        address: IpAddr,
    ) -> Result<CheckResult, Duration> {
        // The guess is charged first, which bounds the length of the address's line. Only the first
        // request in that line takes a place among the waiting ones.
        self.guesses.take(address)?;
        let _first_in_line = self.lines.join(Client::at(address)).await;
        let Ok(_waiting) = self.waiting.try_acquire() else {
            self.guesses.refund(address);
            return Err(Duration::from_secs(1));
        };
        let _running = self.running.acquire().await;

        let password = password.to_owned();
        let hash = hash.to_owned();
        let is_right = spawn_blocking(move || verify(&password, &hash))
            .await
            .unwrap_or(false);
        if is_right {
            self.guesses.refund(address);
        }
        Ok(CheckResult {
            is_right,
            checked_at: Instant::now(),
        })
    }
}

/// Returns the key under which the result of a check is cached. It includes the address, so that a
/// guess cannot bypass the budget by hitting another visitor's cached result.
fn cache_key(hash: &str, password: &str, address: IpAddr) -> blake3::Hash {
    blake3::hash(format!("{} {hash} {password}", subnet_of(address)).as_bytes())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::pin::pin;

    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn a_visitor_waits_for_one_guess_of_each_other_address() {
        const GUESSERS: u32 = 14;
        let passwords = Passwords::default();
        let hash = passwords.hash("right".to_owned()).await.unwrap();
        let check = async |password: String, address: u32| {
            let address = Ipv4Addr::from_bits(address).into();
            passwords.check(&password, &hash, address).await
        };
        let mut guesses: FuturesUnordered<_> = (0..GUESSERS * GUESSES)
            .map(|number| check(number.to_string(), number % GUESSERS))
            .collect();
        assert!(guesses.len() > MAX_WAITING);
        assert_eq!(guesses.next().await, Some(Ok(false)));

        let mut visit = pin!(check("right".to_owned(), GUESSERS));
        assert_eq!((&mut visit).now_or_never(), None);
        let mut wrong = 0;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut visit => break result,
                _ = guesses.next() => wrong += 1,
            }
        };
        assert_eq!(result, Ok(true));
        assert!(wrong <= GUESSERS, "{wrong}");
    }
}
