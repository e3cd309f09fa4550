//! The functions that `s3s` calls while it handles one request.
//!
//! `s3s` asks for the bucket in the host name, for the secret of the access key, and whether the
//! request is allowed. It then parses the input and runs the operation: see `operations!` in the
//! root of the crate.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use gossip_cdn_service::auth::Principal;
use http1::Extensions;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use s3s::{S3Error, S3Result, TrailingHeaders};
use send_wrapper::SendWrapper;

use super::verified::Verified;
use crate::access::{AccessCheck, Credential};
use crate::errors::ApiError;
use crate::request::{Call, Request};

/// Implements the traits of `s3s` for one request. That crate demands `Send`, but starts no task,
/// so everything stays on the server's thread.
#[derive(Clone)]
pub(crate) struct Hooks(SendWrapper<Rc<Shared>>);

struct Shared {
    access: Rc<AccessCheck>,
    /// The sender, if it has sent its key in plain form instead of a signature.
    plain_sender: Option<Principal>,
    /// The admitted call, between the access check and the operation. `s3s` calls these separately,
    /// and passes on only values that can be cloned.
    call: RefCell<Option<Call>>,
    /// Why a hook has refused the request. The response of `s3s` does not always tell.
    refusal: RefCell<Option<ApiError>>,
}

impl Hooks {
    pub(super) fn new(access: &Rc<AccessCheck>, plain_sender: Option<Principal>) -> Self {
        Self(SendWrapper::new(Rc::new(Shared {
            access: Rc::clone(access),
            plain_sender,
            call: RefCell::new(None),
            refusal: RefCell::new(None),
        })))
    }

    pub(super) fn request(&self) -> &Request {
        &self.0.access.request
    }

    pub(super) fn has_plain_key(&self) -> bool {
        self.0.plain_sender.is_some()
    }

    /// Returns the body, if the access check has already received it as an XML document.
    pub(super) fn received_xml(&self) -> Option<Bytes> {
        self.0.call.borrow().as_ref()?.xml.clone()
    }

    /// Takes the `Call` that the access check has stored, and adds the body's trailers to it.
    ///
    /// These are normally `trailers`. But if an earlier pass through `s3s` has verified the
    /// signature (see `two_passes`), they come from that pass, in `extensions`.
    pub(crate) fn take_call(
        &self,
        trailers: Option<TrailingHeaders>,
        extensions: &Extensions,
    ) -> SendWrapper<Call> {
        let call = self.0.call.take();
        let call = call.expect("s3s runs an operation only after the access check");
        let trailers = match extensions.get::<Verified>() {
            Some(verified) => verified.trailers.clone(),
            None => trailers,
        };
        SendWrapper::new(Call { trailers, ..call })
    }

    /// Takes the error with which a hook has refused the request, if one has.
    pub(super) fn take_refusal(&self) -> Option<ApiError> {
        self.0.refusal.take()
    }

    /// Stores the error of a hook, and converts it for `s3s`.
    fn refuse(&self, error: ApiError) -> S3Error {
        let converted = error.to_s3_error(self.request());
        self.0.refusal.replace(Some(error));
        converted
    }

    /// Runs the access check, and stores the call for its operation.
    async fn admit(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        // Either `s3s` has just verified a signature, or that was done earlier.
        let is_signed =
            context.credentials().is_some() || context.extensions_mut().get::<Verified>().is_some();
        let credential = if is_signed {
            Credential::Signature
        } else if let Some(principal) = &self.0.plain_sender {
            // The client has sent its access key as `ID:SECRET`.
            Credential::PlainKey(principal)
        } else {
            Credential::Absent
        };

        let access = &self.0.access;
        let call = access
            .admit(credential, context.s3_op().name(), context.s3_path())
            .await
            .map_err(|error| self.refuse(error))?;
        self.0.call.replace(Some(call));
        Ok(())
    }
}

impl S3Host for Hooks {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let virtual_host = VirtualHost::new(host);
        match self.request().guards.hosts.subdomain(host) {
            Some(bucket) => Ok(virtual_host.with_bucket(bucket)),
            None => Ok(virtual_host),
        }
    }
}

#[async_trait::async_trait]
impl S3Auth for Hooks {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let secret = SendWrapper::new(self.0.access.secret_of(access_key));
        secret.await.map_err(|error| self.refuse(error))
    }
}

#[async_trait::async_trait]
impl S3Access for Hooks {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        SendWrapper::new(self.admit(context)).await
    }
}
