//! The extractors with which a route declares who may call it.
//!
//! For example, the argument `May(blob): MayDelete<BlobId>` checks the delete right on the blob in
//! the path, and gives the route that blob. The route never parses the name itself, so it cannot
//! act on another resource than the one that was checked.

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpMessage as _, HttpRequest};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::{Exposure, Identity, Principal, Resource};

use super::{allow, check, check_fresh, principal};
use crate::errors::HttpError;
use crate::key_path::{KeyPath, bucket_name};

/// Proves that the client may do something on a target. `ACTION` is an index into [`Action::ALL`].
pub(crate) struct May<const ACTION: usize, T>(pub(crate) T);
pub(crate) type MayReadNode = May<{ Action::ReadNode as usize }, WholeNode>;
pub(crate) type MayCreateBlob = May<{ Action::CreateBlob as usize }, WholeNode>;
pub(crate) type MayReadMetrics = May<{ Action::Metrics as usize }, WholeNode>;
pub(crate) type MayManageAccess = May<{ Action::ManageAccess as usize }, WholeNode>;
pub(crate) type MayAdmin<T = WholeNode> = May<{ Action::Admin as usize }, T>;
pub(crate) type MayRead<T> = May<{ Action::GetObject as usize }, T>;
pub(crate) type MayCreate<T> = May<{ Action::CreateObject as usize }, T>;
pub(crate) type MayDelete<T> = May<{ Action::DeleteObject as usize }, T>;
pub(crate) type MaySeeBucket = May<{ Action::HeadBucket as usize }, PartOfBucket>;
pub(crate) type MayCreateBucket = May<{ Action::CreateBucket as usize }, PartOfBucket>;
pub(crate) type MayDeleteBucket = May<{ Action::DeleteBucket as usize }, WholeBucket>;

/// Proves that the client has a key of any scope. The route must check each thing that it shows or
/// changes.
pub(crate) struct AnyKey(pub(crate) Principal);

/// Declares that a route needs no right.
pub(crate) struct Anybody;

/// What a route acts on.
pub(crate) trait Target: Sized {
    /// Takes the target from a request that has passed [`super::admit`].
    fn of(request: &HttpRequest) -> Result<Self, Error>;

    /// Returns the resource on which the client needs the right.
    fn resource(&self) -> Resource<'_>;
}

/// See [`Resource::Node`].
pub(crate) struct WholeNode;
/// See [`Resource::Membership`].
pub(crate) struct Membership;
/// See [`Resource::Invitation`].
pub(crate) struct NewInvitation;
/// See [`Resource::OwnerKey`].
pub(crate) struct OwnerKeyExport;
/// The bucket in `/-/buckets/{bucket}`, as a whole.
pub(crate) struct WholeBucket(pub(crate) String);
/// Any subset of the keys of the bucket in `/-/buckets/{bucket}`.
pub(crate) struct PartOfBucket(pub(crate) String);

impl Target for WholeNode {
    fn of(_: &HttpRequest) -> Result<Self, Error> {
        Ok(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Node
    }
}

impl Target for Membership {
    fn of(_: &HttpRequest) -> Result<Self, Error> {
        Ok(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Membership
    }
}

impl Target for NewInvitation {
    fn of(_: &HttpRequest) -> Result<Self, Error> {
        Ok(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Invitation
    }
}

impl Target for OwnerKeyExport {
    fn of(_: &HttpRequest) -> Result<Self, Error> {
        Ok(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::OwnerKey
    }
}

impl Target for WholeBucket {
    fn of(request: &HttpRequest) -> Result<Self, Error> {
        bucket_in(request).map(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Bucket(&self.0)
    }
}

impl Target for PartOfBucket {
    fn of(request: &HttpRequest) -> Result<Self, Error> {
        bucket_in(request).map(Self)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::PartOf(&self.0)
    }
}

impl Target for BlobId {
    fn of(request: &HttpRequest) -> Result<Self, Error> {
        parsed(request)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Blob(*self)
    }
}

impl Target for KeyPath {
    fn of(request: &HttpRequest) -> Result<Self, Error> {
        parsed(request)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Object(self.owner, &self.bucket, &self.key)
    }
}

/// Returns the validated `{bucket}` parameter of the path.
fn bucket_in(request: &HttpRequest) -> Result<String, Error> {
    bucket_name(request.match_info().query("bucket")).map(str::to_owned)
}

/// Returns the `KeyPath` or the `BlobId` that [`super::admit`] has parsed from the path and stored
/// in the request. Fails if the path names none.
fn parsed<T: Clone + 'static>(request: &HttpRequest) -> Result<T, Error> {
    request
        .extensions()
        .get()
        .cloned()
        .ok_or(Error::UnknownPath)
}

impl<const ACTION: usize, T: Target + 'static> FromRequest for May<ACTION, T> {
    type Error = HttpError;
    type Future = LocalBoxFuture<'static, Result<Self, HttpError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let request = request.clone();
        Box::pin(async move {
            Self::prove(&request)
                .await
                .map_err(|error| crate::errors::of_request(&request, error))
        })
    }
}

impl<const ACTION: usize, T: Target> May<ACTION, T> {
    /// Takes the target from the request, and checks that the client has the right on it.
    async fn prove(request: &HttpRequest) -> Result<Self, Error> {
        let target = T::of(request)?;
        let action = Action::ALL[ACTION];
        // A check that depends on stored state must first let this node catch up. That includes a
        // write by GUID, because only the blob's record says to which bucket and key it belongs.
        let is_read = action.is_reading();
        let reads_record = is_read || matches!(target.resource(), Resource::Blob(_));
        if reads_record {
            check_fresh(request, action, target.resource()).await?;
        } else {
            check(request, action, target.resource())?;
        }
        Ok(Self(target))
    }
}

impl FromRequest for AnyKey {
    type Error = HttpError;
    type Future = Ready<Result<Self, HttpError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let principal = principal(request);
        if let Err(denial) = principal.require_key() {
            return ready(Err(denial.into()));
        }
        let exposure = if matches!(principal.identity, Identity::Everybody) {
            Exposure::Public
        } else {
            Exposure::Private
        };
        allow(request, exposure);
        ready(Ok(Self(principal)))
    }
}

impl FromRequest for Anybody {
    type Error = HttpError;
    type Future = Ready<Result<Self, HttpError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        allow(request, Exposure::Public);
        ready(Ok(Self))
    }
}
