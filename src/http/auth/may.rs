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
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::{Exposure, Principal, Resource};

use super::{allow, check, check_fresh, principal};
use crate::errors::HttpError;
use crate::key_path::{KeyPath, bucket_name};

/// Proves that the client has a right on a target. `RIGHT` is an index into [`Right::ALL`].
pub(crate) struct May<const RIGHT: usize, T>(pub(crate) T);
pub(crate) type MayRead<T = WholeNode> = May<{ Right::Read as usize }, T>;
pub(crate) type MayCreate<T = WholeNode> = May<{ Right::Create as usize }, T>;
pub(crate) type MayDelete<T = WholeNode> = May<{ Right::Delete as usize }, T>;
pub(crate) type MayAdmin<T = WholeNode> = May<{ Right::Admin as usize }, T>;
pub(crate) type MayReadMetrics = May<{ Right::Metrics as usize }, WholeNode>;

/// Proves that the client has a key of any scope. The route must check each thing that it shows or
/// changes.
pub(crate) struct AnyKey(pub(crate) Principal);

/// Declares that a route needs no right.
pub(crate) struct Anybody;

/// What a route acts on.
pub(crate) trait Target: Sized {
    /// Takes the target from a request that has passed [`super::admit`].
    fn of(request: &HttpRequest) -> Result<Self, Error>;

    /// The resource on which the client needs the right.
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
/// Any part of the bucket in `/-/buckets/{bucket}`.
pub(crate) struct PartOfBucket(pub(crate) String);

macro_rules! targets {
    ($($target:ty: |$request:pat_param| $of:expr, |$this:pat_param| $resource:expr;)*) => {$(
        impl Target for $target {
            fn of($request: &HttpRequest) -> Result<Self, Error> {
                $of
            }

            fn resource(&self) -> Resource<'_> {
                let $this = self;
                $resource
            }
        }
    )*};
}

targets! {
    WholeNode: |_| Ok(Self), |_| Resource::Node;
    Membership: |_| Ok(Self), |_| Resource::Membership;
    NewInvitation: |_| Ok(Self), |_| Resource::Invitation;
    OwnerKeyExport: |_| Ok(Self), |_| Resource::OwnerKey;
    WholeBucket: |request| bucket_in(request).map(Self), |Self(name)| Resource::Bucket(name);
    PartOfBucket: |request| bucket_in(request).map(Self), |Self(name)| Resource::PartOf(name);
    BlobId: |request| parsed(request), |blob| Resource::Blob(*blob);
    KeyPath: |request| parsed(request), |path| Resource::Object(path.owner, &path.bucket, &path.key);
}

fn bucket_in(request: &HttpRequest) -> Result<String, Error> {
    bucket_name(request.match_info().query("bucket")).map(str::to_owned)
}

fn parsed<T: Clone + 'static>(request: &HttpRequest) -> Result<T, Error> {
    request
        .extensions()
        .get()
        .cloned()
        .ok_or(Error::UnknownPath)
}

impl<const RIGHT: usize, T: Target + 'static> FromRequest for May<RIGHT, T> {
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

impl<const RIGHT: usize, T: Target> May<RIGHT, T> {
    async fn prove(request: &HttpRequest) -> Result<Self, Error> {
        let target = T::of(request)?;
        let right = Right::ALL[RIGHT];
        // A write by GUID reads too, because only the record tells the bucket and the key.
        if right == Right::Read || matches!(target.resource(), Resource::Blob(_)) {
            check_fresh(request, right, target.resource()).await?;
        } else {
            check(request, right, target.resource())?;
        }
        Ok(Self(target))
    }
}

impl FromRequest for AnyKey {
    type Error = HttpError;
    type Future = Ready<Result<Self, HttpError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let principal = principal(request);
        let exposure = if matches!(principal, Principal::Everybody) {
            Exposure::Public
        } else {
            Exposure::Private
        };
        ready(
            principal
                .require_key()
                .inspect(|()| allow(request, exposure))
                .map(|()| Self(principal))
                .map_err(HttpError::from),
        )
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
