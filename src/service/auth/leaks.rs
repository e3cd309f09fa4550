//! Recognizes a key of this network in a request that is about to go to another server.
//!
//! Issued keys, admin keys and sessions are known by their ids. The id of the root key may be any word, such as
//! `admin`, which may also be a user of the other server. So only its secret shows the root key.
//!
//! 1. The outcome tells a client whether it has guessed the secret. So each address gets [`BUDGET`] different wrong
//!    guesses in a minute, and after that nothing is compared. A repeated password is no new guess.
//! 2. Credentials with the root key's id have a budget of their own, which the tokens of an application cannot use up.
//! 3. None of this counts as a failed login. The users of the other server must neither be delayed, nor lock the
//!    operator out.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_server::pool::subnet_of;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{RootKey, SessionId};
use crate::Service;

/// The different wrong guesses of an address in one [`WINDOW`]. The two budgets add up to the default limit of logins.
const BUDGET: usize = 10;
/// All budgets are renewed after this time.
const WINDOW: Duration = Duration::from_mins(1);
/// Most entries in the table: about three megabytes. A full table is cleared.
const MAX_ENTRIES: usize = 16_384;

/// Compares credentials with the root key, within the budgets. All workers share it.
#[derive(Debug)]
pub(super) struct LeakGuard {
    hasher: RandomState,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    since: Instant,
    /// The hashes of the wrong guesses of each subnet, separately for those with the root key's id (`true`).
    guesses: BTreeMap<(IpAddr, bool), Vec<u64>>,
}

impl Service {
    /// Whether a credential that a client at that address has sent for another server is a key of a network like this
    /// one. It may be `ID:SECRET`, or a secret alone.
    pub fn is_own_key(&self, credential: &str, address: IpAddr) -> bool {
        let is_own_id = |id: &str| id.parse::<KeyId>().is_ok() || AdminKey::node_of(id).is_some() || SessionId::parse(id).is_some();
        let has_own_id = credential.split_once(':').is_some_and(|(id, _)| is_own_id(id));
        has_own_id || self.settings.root_key.as_ref().is_some_and(|root| self.auth.leaks.has_secret(root, credential, address))
    }
}

impl LeakGuard {
    pub(super) fn new() -> Self {
        Self { hasher: RandomState::new(), window: Mutex::new(Window { since: Instant::now(), guesses: BTreeMap::new() }) }
    }

    fn has_secret(&self, root: &RootKey, credential: &str, address: IpAddr) -> bool {
        let (has_root_id, secret) = match credential.split_once(':') {
            Some((id, secret)) if !secret.is_empty() => (id == root.id, secret),
            // Some APIs take a token in the place of the user name.
            Some((secret, _)) => (false, secret),
            None => (false, credential),
        };
        let mut window = self.window.lock();
        if window.since.elapsed() >= WINDOW || window.guesses.len() >= MAX_ENTRIES {
            *window = Window { since: Instant::now(), guesses: BTreeMap::new() };
        }
        let guesses = window.guesses.entry((subnet_of(address), has_root_id)).or_default();
        if guesses.len() >= BUDGET {
            return false;
        }
        // A secret may contain a colon itself.
        if root.secret.matches(secret) | root.secret.matches(credential.strip_suffix(':').unwrap_or(credential)) {
            return true;
        }
        let guess = self.hasher.hash_one(credential);
        if !guesses.contains(&guess) {
            guesses.push(guess);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::grant::Secret;

    use super::*;

    fn finds(guard: &LeakGuard, credential: &str, address: u32) -> bool {
        guard.has_secret(&RootKey { id: "admin".into(), secret: Secret::new("the-secret") }, credential, address.to_be_bytes().into())
    }

    #[tokio::test(start_paused = true)]
    async fn the_secret_is_found_with_any_id_or_none() {
        let guard = LeakGuard::new();
        for credential in ["admin:the-secret", "other:the-secret", ":the-secret", "the-secret:", "the-secret"] {
            assert!(finds(&guard, credential, 1), "{credential}");
        }
        assert!(!finds(&guard, "admin:another", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn only_different_guesses_with_the_root_id_use_up_its_budget_and_only_for_their_address_and_minute() {
        let guard = LeakGuard::new();
        for number in 0..100 {
            finds(&guard, "admin:password", 1);
            finds(&guard, &format!("token-{number}"), 1);
        }
        assert!(finds(&guard, "admin:the-secret", 1));
        assert!(!finds(&guard, "the-secret", 1));
        for number in 1..BUDGET {
            finds(&guard, &format!("admin:guess-{number}"), 1);
        }
        assert!(!finds(&guard, "admin:the-secret", 1));
        assert!(finds(&guard, "admin:the-secret", 2));
        tokio::time::advance(WINDOW).await;
        assert!(finds(&guard, "admin:the-secret", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_secret_with_a_colon_is_found_too() {
        let root = RootKey { id: "admin".into(), secret: Secret::new("the:secret") };
        for credential in ["admin:the:secret", "the:secret", "the:secret:"] {
            assert!(LeakGuard::new().has_secret(&root, credential, [1, 1, 1, 1].into()), "{credential}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_table_is_bounded() {
        let guard = LeakGuard::new();
        for address in 0..20_000 {
            finds(&guard, "guess", address);
        }
        assert!(guard.window.lock().guesses.len() <= MAX_ENTRIES);
    }
}
