//! Looks up the secret and the rights of an S3 access key.
//!
//! The secret is needed to verify a request's AWS Signature Version 4 (SigV4) or Version 2. The verification itself is
//! described in `src/s3/access.rs`. A node accepts these key pairs:
//!
//! | access key | secret | rights |
//! |---|---|---|
//! | `AWS_ACCESS_KEY_ID` in the node's environment | `AWS_SECRET_ACCESS_KEY` | read, write, delete |
//! | issued by `gossip-cdn token --s3` | printed by that command | as chosen when the key was issued |
//! | [`ACCESS_KEY`] | the write token | all |
//! | [`ACCESS_KEY`], if there is no write token | [`NO_SECRET`] | same as an anonymous client |

use super::Principal;
use crate::{Error, Service};

/// The access key that every node knows.
pub const ACCESS_KEY: &str = "gossip";
/// Its secret at a node without a write token. It proves nothing, but most S3 clients refuse to work without a pair.
pub const NO_SECRET: &str = "gossip-cdn";

/// An access key that this node knows.
pub struct AccessKey {
    /// Its secret.
    pub secret: String,
    /// Who a client is that proves to know the secret; `None` if everybody knows it.
    pub principal: Option<Principal>,
}

impl Service {
    /// Looks up the access key with which an S3 request is signed.
    pub async fn access_key(&self, key: &str) -> Result<Option<AccessKey>, Error> {
        let well_known = || match &self.settings.write_token {
            Some(token) => AccessKey { secret: token.clone(), principal: Some(Principal::Root) },
            None => AccessKey { secret: NO_SECRET.into(), principal: None },
        };
        Ok(self.key_pair(key).await?.or_else(|| (key == ACCESS_KEY).then(well_known)))
    }

    /// Looks up an issued key pair or the node's own. The ledger comes first, so an issued pair keeps its limits even
    /// if it is in the node's environment.
    pub(super) async fn key_pair(&self, key: &str) -> Result<Option<AccessKey>, Error> {
        if let Ok(id) = key.parse() {
            let issued = self.driver.look(move |node, now| {
                let entry = node.ledger().entry(id)?;
                Some((entry.pair.as_ref()?.secret.clone(), node.check_grant(&entry.grant, now).map(|()| entry.grant)))
            });
            if let Some((secret, checked)) = issued.await? {
                return Ok(Some(AccessKey { secret, principal: Some(self.of_grant(checked, None)) }));
            }
        }
        let own = self.settings.key_pair.as_ref().filter(|(own, _)| own == key);
        Ok(own.map(|(_, secret)| AccessKey { secret: secret.clone(), principal: Some(Principal::KeyPair) }))
    }
}
