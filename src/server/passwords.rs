//! Checks the passwords of sites and of shared links.
//!
//! 1. A check is slow on purpose. So a right password is remembered for some minutes, under a hash:
//!    browsers send it with every file.
//! 2. An address has a budget of wrong guesses. It does not apply to a password that is remembered
//!    for that address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_platform::password::{hash, verify};
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::limiter::Limiter;
use crate::pool::subnet_of;

/// For how long the result of a check is remembered.
const REMEMBERED_FOR: Duration = Duration::from_mins(10);
/// How many results are remembered.
const MAX_REMEMBERED: usize = 16_384;
/// How many wrong passwords an address may try in a minute.
const GUESSES: u32 = 10;
/// How many checks may wait for their turn: a few seconds of work.
const MAX_WAITING: usize = 128;

/// The recent checks at a node.
#[derive(Debug)]
pub struct Passwords {
    /// Whether a password is right, and since when that is known. See [`name_of`].
    results: Cache<blake3::Hash, (bool, Instant)>,
    guesses: Limiter,
    /// One check runs at a time, because it takes 19 MiB. `guesses` bounds how many of one address
    /// wait.
    turn: Semaphore,
    waiting: Semaphore,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            results: Cache::new(MAX_REMEMBERED),
            guesses: Limiter::new(GUESSES, Duration::from_mins(1)),
            turn: Semaphore::new(1),
            waiting: Semaphore::new(MAX_WAITING),
        }
    }
}

impl Passwords {
    /// Whether a password is the one that was hashed. Fails with the time to wait if the address
    /// has guessed too often.
    pub async fn check(
        &self,
        password: &str,
        hash: &str,
        address: IpAddr,
    ) -> Result<bool, Duration> {
        let name = name_of(hash, password, address);
        self.results
            .remove_if(&name, |(_, since)| since.elapsed() > REMEMBERED_FOR);
        // Requests that come together share one check.
        Ok(self
            .results
            .get_or_insert_async(&name, self.verify(password, hash, address))
            .await?
            .0)
    }

    /// Hashes a new password, in turn with the checks.
    pub async fn hash(&self, password: String) -> io::Result<String> {
        let _turn = self.turn.acquire().await;
        spawn_blocking(move || hash(&password)).await?
    }

    async fn verify(
        &self,
        password: &str,
        hash: &str,
        address: IpAddr,
    ) -> Result<(bool, Instant), Duration> {
        let _place = self
            .waiting
            .try_acquire()
            .map_err(|_| Duration::from_secs(1))?;
        self.guesses.take(address)?;
        let _turn = self.turn.acquire().await;
        let password = password.to_owned();
        let hash = hash.to_owned();
        let is_right = spawn_blocking(move || verify(&password, &hash))
            .await
            .unwrap_or(false);
        if is_right {
            self.guesses.refund(address);
        }
        Ok((is_right, Instant::now()))
    }
}

/// Names a check. With the address in it, a guess cannot get past the budget by meeting another
/// visitor's result.
fn name_of(hash: &str, password: &str, address: IpAddr) -> blake3::Hash {
    blake3::hash(format!("{} {hash} {password}", subnet_of(address)).as_bytes())
}
