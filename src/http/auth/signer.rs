//! The key pairs with which S3 clients sign.
//!
//! | access key | secret | rights |
//! |---|---|---|
//! | `AWS_ACCESS_KEY_ID` of the node's environment | its `AWS_SECRET_ACCESS_KEY` | read, write, delete |
//! | that of `gossip-cdn token --s3` | printed with it | those of its grant |
//! | [`ACCESS_KEY`] | the write token | all |
//! | [`ACCESS_KEY`], if there is no write token | [`NO_SECRET`] | those of a client that shows nothing |

use actix_web::{HttpMessage as _, HttpRequest};
use gossip_cdn_protocol::grant::Invalid;

use super::Pass;
use crate::http::Context;
use gossip_cdn_runtime::driver::Stopped;

/// The access key that every node knows.
pub const ACCESS_KEY: &str = "gossip";
/// Its secret at a node without a write token. It proves nothing, but most S3 clients refuse to work without a pair.
pub const NO_SECRET: &str = "gossip-cdn";

/// The owner of an access key.
pub(crate) struct Signer {
    /// What it signs with.
    pub(crate) secret: String,
    pub(super) pass: Option<Pass>,
}

impl Signer {
    /// Looks an access key up; `None` if this node does not know it.
    pub(crate) async fn of(context: &Context, access_key: &str) -> Result<Option<Self>, Stopped> {
        let settings = &context.settings;
        let with_all_rights = |secret: &String| Self { secret: secret.clone(), pass: Some(Pass::WriteToken) };
        if settings.key_pair.as_ref().is_some_and(|(key, _)| key == access_key) {
            return Self::of_own_pair(context).await;
        }
        if access_key == ACCESS_KEY {
            return Ok(Some(settings.write_token.as_ref().map_or_else(|| Self { secret: NO_SECRET.into(), pass: None }, with_all_rights)));
        }
        Self::in_ledger(context, access_key).await
    }

    /// The owner of the node's own key pair. If that pair was issued with limited rights, the ledger decides.
    pub(super) async fn of_own_pair(context: &Context) -> Result<Option<Self>, Stopped> {
        let Some((key, secret)) = &context.settings.key_pair else { return Ok(None) };
        Ok(Self::in_ledger(context, key).await?.or_else(|| Some(Self { secret: secret.clone(), pass: Some(Pass::KeyPair) })))
    }

    async fn in_ledger(context: &Context, access_key: &str) -> Result<Option<Self>, Stopped> {
        let Ok(id) = access_key.parse() else { return Ok(None) };
        let signer = context.driver.look(move |node, now| {
            let entry = node.ledger().entry(id)?;
            let denied = |invalid: Invalid| Pass::Denied(super::Denial::Token(invalid));
            let pass =
                node.check_grant(&entry.grant, now).map_or_else(denied, |()| Pass::Granted { grant: entry.grant, admin_elsewhere: true });
            Some(Self { secret: entry.pair.as_ref()?.secret.clone(), pass: Some(pass) })
        });
        signer.await
    }

    /// Gives its rights to a request that has its signature. Returns whether that proves anything.
    pub(crate) fn vouch_for(&self, request: &HttpRequest) -> bool {
        self.pass.map(|pass| request.extensions_mut().insert(pass)).is_some()
    }
}
