//! Checks the passwords of visitors, which come by HTTP Basic authentication (RFC 7617).
//!
//! 1. A check is slow on purpose. So a right password is remembered for some minutes, under a hash: browsers send it
//!    with every file.
//! 2. An address has a budget of wrong guesses. It does not apply to a password that is remembered for that address.

use std::net::IpAddr;
use std::time::Duration;

use actix_web::http::header::{self, HeaderMap};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use gossip_cdn_platform::password::verify;
use gossip_cdn_server::pool::subnet_of;
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::guards::Refusal;
use crate::limiter::Limiter;

/// For how long the result of a check is remembered.
const REMEMBERED_FOR: Duration = Duration::from_mins(10);
/// How many results are remembered.
const MAX_REMEMBERED: usize = 16_384;
/// How many wrong passwords an address may try in a minute.
const GUESSES: u32 = 10;

/// The checks of all sites at a node.
pub(crate) struct Passwords {
    /// Whether a password is right, and since when that is known. See [`name_of`].
    results: Cache<blake3::Hash, (bool, Instant)>,
    guesses: Limiter,
    /// One check runs at a time, because it takes 19 MiB. `guesses` bounds how many of one address wait.
    turn: Semaphore,
}

impl Passwords {
    pub(crate) fn new() -> Self {
        Self { results: Cache::new(MAX_REMEMBERED), guesses: Limiter::new(GUESSES, Duration::from_mins(1)), turn: Semaphore::new(1) }
    }

    /// Fails unless a request has one of these logins, which are written `USER:HASH`.
    pub(crate) async fn check(&self, logins: &[String], request: &HeaderMap, address: IpAddr) -> Result<(), Refusal> {
        let (user, password) = login_in(request).ok_or(Refusal::Password)?;
        for (_, hash) in logins.iter().filter_map(|login| login.split_once(':')).filter(|(name, _)| *name == user) {
            let name = name_of(hash, &password, address);
            self.results.remove_if(&name, |(_, since)| since.elapsed() > REMEMBERED_FOR);
            // Requests that come together share one check.
            if self.results.get_or_insert_async(&name, self.verify(&password, hash, address)).await?.0 {
                return Ok(());
            }
        }
        Err(Refusal::Password)
    }

    async fn verify(&self, password: &str, hash: &str, address: IpAddr) -> Result<(bool, Instant), Refusal> {
        self.guesses.take(address).map_err(Refusal::Rate)?;
        let _turn = self.turn.acquire().await;
        let (password, hash) = (password.to_owned(), hash.to_owned());
        let is_right = spawn_blocking(move || verify(&password, &hash)).await.unwrap_or(false);
        if is_right {
            self.guesses.refund(address);
        }
        Ok((is_right, Instant::now()))
    }
}

/// Names a check. With the address in it, a guess cannot get past the budget by meeting another visitor's result.
fn name_of(hash: &str, password: &str, address: IpAddr) -> blake3::Hash {
    blake3::hash(format!("{} {hash} {password}", subnet_of(address)).as_bytes())
}

/// The user and the password in a request.
fn login_in(request: &HeaderMap) -> Option<(String, String)> {
    let (scheme, encoded) = request.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let text = String::from_utf8(BASE64.decode(encoded.trim()).ok()?).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    text.split_once(':').map(|(user, password)| (user.to_owned(), password.to_owned()))
}
