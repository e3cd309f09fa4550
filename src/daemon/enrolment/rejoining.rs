//! Lets a node that has missed the replacement of the secret join again with only the new one.
//!
//! Its own keys are encrypted with the old secret, so it becomes a new node, and keeps its files.
//! That must not happen because of a typing error. So a member of the folder's network has to prove
//! that it has the configured secret. Nor must it happen because a change of the secret was undone,
//! which would put the newer key out of reach.

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_store::OpenError;

use super::Opening;
use super::founding::{PAUSE, evaluate_answers, new_greeter};
use crate::StartError;
use crate::peers::greet_all;
use crate::restore::restore_setting_keys_aside;

/// How often the peers are asked before the node gives up. Its service manager starts it again.
const ROUNDS: usize = 10;

impl Opening<'_> {
    /// Gives the folder a new identity, if its network now has the configured secret. Otherwise
    /// fails with `error`, which says that this secret does not open the folder.
    pub(super) async fn rejoin(&mut self, error: OpenError) -> Result<(), StartError> {
        let config = self.config;
        let (OpenError::WrongSecret { folder, .. }, Some(secrets)) = (&error, &config.secrets)
        else {
            return Err(error.into());
        };
        let keys = config.folder_keys();
        // `folder.replaced` is the key of the folder's previous secret. If the configuration still
        // has that secret, the configuration is outdated, and the folder must stay as it is.
        let is_config_outdated = folder.replaced.is_some_and(|key| keys.contains(key));
        let has_nobody_to_ask = config.peers.is_empty();
        if is_config_outdated || has_nobody_to_ask {
            return Err(error.into());
        }
        if !self
            .peers_confirm_secret(folder.network, &secrets.current)
            .await
        {
            return Err(error.into());
        }

        let dir = self.dir.to_owned();
        let state_file = self.state_file.clone();
        let restoring = spawn_blocking(move || restore_setting_keys_aside(&dir, &state_file, keys));
        let notes = restoring
            .await
            .map_err(std::io::Error::other)?
            .map_err(|error| StartError::Config(format!("cannot join again: {error}")))?;
        tracing::warn!(
            "the network has replaced its secret, so this node joins again as a new node, with its \
             files; {}",
            notes.join("; ")
        );
        Ok(())
    }

    /// Greets the peers for up to [`ROUNDS`] rounds. Returns whether one of them proves that it has
    /// `secret`, and is a member of `network`.
    async fn peers_confirm_secret(&self, network: NetworkId, secret: &NetworkSecret) -> bool {
        let (_id, greeter, credential) = new_greeter(self.fresh_key, &self.config.cluster, secret);
        for _ in 0..ROUNDS {
            let mut answers = greet_all(&self.config.peers, &greeter, &credential).await;
            let (round, _entrances) = evaluate_answers(&mut answers, secret);
            // The round lists only the networks of those members that have proved the secret.
            if round.networks.contains(&network) {
                return true;
            }
            tokio::time::sleep(PAUSE).await;
        }
        false
    }
}
