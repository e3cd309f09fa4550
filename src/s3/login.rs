//! Reports the outcome of a signature check to the pools, the log and the limit on failed logins.
//!
//! The `s3s` crate verifies signatures, and calls back only if a signature is right. So a wrong one
//! is detected afterwards, by the error code in the response.

use gossip_cdn_protocol::model::grant::Invalid;
use gossip_cdn_server::pool::Client;
use gossip_cdn_server::request::authorization::credential;
use gossip_cdn_server::request::{hold, identify, note, sender_of};
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::auth::{Denial, Principal};

use super::errors::ApiError;
use super::{Call, declared};

impl Call {
    /// Verifies a key that was sent as in the native API. A page cannot sign, because browsers
    /// offer no cryptography over plain HTTP.
    pub(super) async fn check_plain_key(&self) -> Result<(), ApiError> {
        let service = &self.service;
        let request = &self.request;
        let Some(key) = credential(request.headers()) else {
            return Ok(());
        };
        let (id, secret) = key.split_once(':').unwrap_or(("", &key));
        let principal = match service.settings.is_locked {
            true => {
                service
                    .authenticate(
                        id,
                        secret,
                        sender_of(request),
                        Transport::of(request).plain_from,
                    )
                    .await?
            }
            false => service.anonymous(),
        };
        if matches!(principal, Principal::Rejected(_)) {
            note(request, |details| {
                details.rejected_key = service.loggable_id(id)
            });
        }
        self.plain_sender.get_or_init(|| principal);
        Ok(())
    }

    /// Records who has sent a request whose signature is right or absent, and admits it as a
    /// request of that client.
    pub(super) fn identify(
        &self,
        signer: Option<&Principal>,
        operation: &str,
    ) -> Result<(), ApiError> {
        let service = &self.service;
        let request = &self.request;
        let sender = sender_of(&self.request);
        if signer
            .and_then(Principal::guessable_key)
            .is_some_and(|key| service.auth.throttle.blocks(sender, key))
        {
            // `check_login` then treats this request exactly like one with a wrong signature.
            return Err(Denial::Throttled.into());
        }
        let (client, key) =
            match service.identify(signer.unwrap_or(&service.anonymous()), sender.address) {
                (Client::Key(number), key) if self.header("authorization").is_none() => {
                    (Client::Links(number), key)
                }
                other => other,
            };
        identify(request, (client, key));
        note(request, |details| {
            details.operation = Some(operation.to_owned());
            details.kind.operation =
                declared(operation).map_or(details.kind.operation, |(name, ..)| name);
        });
        hold(request, service.pools.admit_request(client)?);
        Ok(())
    }

    /// Handles a key id that is unknown or revoked.
    pub(super) async fn on_invalid_id(&self, id: &str, why: Invalid) {
        note(&self.request, |details| {
            details.rejected_key = self.service.loggable_id(id)
        });
        self.service
            .on_invalid(why, sender_of(&self.request), None)
            .await;
    }

    /// Handles a request that has failed with that error code. Counts it if its signature was
    /// wrong. Fails if the sender may not try its key now, because the response would reveal
    /// whether the signature was right.
    pub(super) async fn check_login(&self, code: Option<String>) -> Result<(), ApiError> {
        let is_unproven = matches!(self.client(), Client::Address(_) | Client::Node(_));
        let Some(known) = self.access_key.get().filter(|_| is_unproven) else {
            return Ok(());
        };
        let sender = sender_of(&self.request);
        let guessable = known.principal.guessable_key();
        note(&self.request, |details| {
            details.rejected_key = self.service.identify(&known.principal, sender.address).1
        });
        if let Some(key) = guessable {
            self.service.auth.throttle.admit(sender, key).await?;
        }
        if code.is_some_and(|code| code == "SignatureDoesNotMatch") {
            self.service
                .on_invalid(Invalid::Unknown, sender, guessable)
                .await;
        }
        Ok(())
    }
}
