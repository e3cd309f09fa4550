//! Recognizes a key of this network in a request that is about to go to another server.
//!
//! Generated keys, admin keys and sessions are known by the form of their ids. The id of the root
//! key, or of a given or imported key, may be any word, such as `admin`, which may also be a user
//! of the other server. So a credential is also compared with the secret of every key in the node's
//! configuration and in the ledger, however the key got there.
//!
//! 1. The outcome tells a client whether it has guessed the secret. So each address gets [`BUDGET`]
//!    different wrong guesses in a minute, and after that a chosen secret is no longer recognized.
//!    A repeated password does not count as a new guess.
//! 2. Credentials with the id of a key have a budget of their own, which the tokens of an
//!    application cannot use up.
//! 3. None of this counts as a failed login. The users of the other server must neither be delayed,
//!    nor lock the operator out.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_protocol::model::grant::{KeyId, Secret};
use gossip_cdn_server::pool::subnet_of;
use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

use super::is_session_id;
use crate::{Error, Service};

/// How many different wrong guesses an address may make in one [`WINDOW`]. Its two budgets add up
/// to the default limit of failed logins.
const BUDGET: usize = 10;
/// All budgets are renewed after this time.
const WINDOW: Duration = Duration::from_mins(1);
/// The maximum number of entries in the table: about three megabytes. A full table is cleared.
const MAX_ENTRIES: usize = 16_384;

/// Keeps the budgets of guesses. All workers share it.
#[derive(Debug)]
pub(super) struct LeakGuard {
    hasher: RandomState,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    since: Instant,
    /// The hashes of the wrong guesses of each subnet, separately for those with the id of a key
    /// (`true`).
    guesses: BTreeMap<(IpAddr, bool), Vec<u64>>,
}

/// What a credential has in common with the keys that it was compared with.
struct Comparison {
    /// The text before the credential's first colon.
    id: Option<String>,
    /// The texts in the credential that may be a secret.
    secrets: Vec<String>,
    /// Whether the credential has the id of a key that a person has chosen.
    has_chosen_id: bool,
    /// Whether it has the secret of such a key.
    has_chosen_secret: bool,
    /// Whether it has a generated secret. Nobody can guess one, so no budget applies.
    has_generated_secret: bool,
}

impl Service {
    /// Returns whether a credential that is meant for another server is an access key of a Gossip
    /// CDN network, and so must not be forwarded. `credential` is `ID:SECRET` or a secret alone,
    /// and `address` is that of the client.
    pub fn is_own_key(&self, credential: &str, address: IpAddr) -> Result<bool, Error> {
        let mut comparison = Comparison::new(credential);
        if comparison.id.as_deref().is_some_and(is_generated_id) {
            return Ok(true);
        }

        if let Some(root) = &self.settings.root_key {
            comparison.add_key(Some(&root.id), &root.secret);
        }
        if let Some(admin) = &self.settings.admin_key {
            comparison.add_key(None, &admin.secret);
        }
        for entry in self.driver.access()?.ledger().entries() {
            comparison.add_key(entry.key.chosen_id.as_deref(), &entry.key.secret);
        }
        // A generated secret cannot be guessed. A chosen one can, so `recognizes` limits the
        // attempts.
        Ok(comparison.has_generated_secret || self.auth.leaks.recognizes(&comparison, address))
    }
}

impl Comparison {
    /// Splits a credential into its id and its possible secrets. Nothing has been compared yet.
    fn new(credential: &str) -> Self {
        let mut id = None;
        let mut secrets = Vec::new();
        if let Some((before_colon, after_colon)) = credential.split_once(':') {
            id = Some(before_colon.to_owned());
            secrets.push(after_colon.to_owned());
        }
        // The whole text may be a secret too: a secret may contain a colon, and some APIs take a
        // token as the user name, with an empty password.
        let whole = credential.strip_suffix(':').unwrap_or(credential);
        secrets.push(whole.to_owned());

        Self {
            id,
            secrets,
            has_chosen_id: false,
            has_chosen_secret: false,
            has_generated_secret: false,
        }
    }

    /// Compares the client's credential with one more access key of this network, and records what
    /// matches. `chosen_id` is the key's id if a person has chosen the key, and `None` if it was
    /// generated.
    fn add_key(&mut self, chosen_id: Option<&str>, secret: &Secret) {
        let has_secret = self
            .secrets
            .iter()
            .any(|sent| constant_time_eq(sent, secret.reveal()));
        if chosen_id.is_some() {
            self.has_chosen_id |= self.id.as_deref() == chosen_id;
            self.has_chosen_secret |= has_secret;
        } else {
            self.has_generated_secret |= has_secret;
        }
    }
}

/// Returns whether `id` has the form of the id of a generated key, an admin key or a session.
fn is_generated_id(id: &str) -> bool {
    id.parse::<KeyId>().is_ok() || AdminKey::node_of(id).is_some() || is_session_id(id)
}

/// Compares two texts in a time that does not show where they differ. [`Secret::matches`] is not
/// used, because it would hash the client's text again for each of a thousand keys.
fn constant_time_eq(sent: &str, secret: &str) -> bool {
    sent.as_bytes().ct_eq(secret.as_bytes()).into()
}

impl Window {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            guesses: BTreeMap::new(),
        }
    }
}

impl LeakGuard {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            window: Mutex::new(Window::new()),
        }
    }

    /// Returns whether the compared credential contains the secret of one of this network's access
    /// keys that a person has chosen. Otherwise counts it as a wrong guess by `address`.
    ///
    /// The result tells a client whether it has guessed such a secret. So once `address` has made
    /// `BUDGET` different wrong guesses within a minute, the result is always false.
    fn recognizes(&self, comparison: &Comparison, address: IpAddr) -> bool {
        let guess = self.hasher.hash_one(&comparison.secrets);
        let mut window = self.window.lock();
        if window.since.elapsed() >= WINDOW || window.guesses.len() >= MAX_ENTRIES {
            *window = Window::new();
        }

        // Credentials that name the id of a key have a separate budget, which the tokens of other
        // applications cannot use up.
        let guesses = window
            .guesses
            .entry((subnet_of(address), comparison.has_chosen_id))
            .or_default();
        if guesses.len() >= BUDGET {
            return false;
        }
        if comparison.has_chosen_secret {
            return true;
        }
        if !guesses.contains(&guess) {
            guesses.push(guess);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(guard: &LeakGuard, credential: &str, address: u32) -> bool {
        let mut comparison = Comparison::new(credential);
        comparison.add_key(Some("admin"), &Secret::new("the-secret"));
        comparison.add_key(Some("shop"), &Secret::new("the:secret"));
        guard.recognizes(&comparison, address.to_be_bytes().into())
    }

    #[tokio::test(start_paused = true)]
    async fn the_secret_is_found_with_any_id_or_none() {
        let guard = LeakGuard::new();
        for credential in [
            "admin:the-secret",
            "other:the-secret",
            ":the-secret",
            "the-secret:",
            "the-secret",
        ] {
            assert!(finds(&guard, credential, 1), "{credential}");
        }
        assert!(!finds(&guard, "admin:another", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn only_different_guesses_with_the_root_id_use_up_its_budget_per_address_and_minute() {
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
        for credential in ["admin:the:secret", "the:secret", "the:secret:"] {
            assert!(finds(&LeakGuard::new(), credential, 1), "{credential}");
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
