//! Dry runs of the requests with which an import changes a bucket (proposal 0091).
//!
//! 1. A dry run passes through the code of its operation, up to the write.
//! 2. It writes nothing, and creates no bucket. An operation that does not declare the header
//!    refuses it.
//! 3. The node keeps no state between such requests. The client sends back what the last one has
//!    made of the settings on which later ones depend.

use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_schema::buckets::import::{AssumedSettings, DRY_RUN_HEADER};
use gossip_cdn_service::Error;
use gossip_cdn_service::admin::consequences::Consent;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use http1::HeaderMap;
use s3s::S3Response;

use crate::errors::{ApiError, api_error};
use crate::request::Call;
use crate::response::{OperationResult, set_header};

impl Call {
    /// Returns the bucket `name` as a dry run should see it: the stored bucket, or a new one that
    /// is not stored. Fails unless the client is an admin of that bucket.
    ///
    /// `header` is the value of [`DRY_RUN_HEADER`]. It has the settings that earlier requests of
    /// the dry run would have made, as JSON, or `null`. These replace the bucket's own.
    pub(crate) async fn bucket_for_dry_run(
        &self,
        header: &str,
        name: &str,
    ) -> Result<Bucket, ApiError> {
        let service = &self.service;
        service.authorize_private(&self.principal, Action::Admin, Resource::Bucket(name))?;
        let assumed: Option<AssumedSettings> = serde_json::from_str(header).map_err(|error| {
            api_error!(InvalidArgument, "{DRY_RUN_HEADER} is not valid: {error}.")
        })?;

        service.barriers.pass().await?;
        let mut bucket = service.buckets.bucket_or_new(name)?;
        if let Some(assumed) = assumed {
            assumed.apply_to(&mut bucket.config);
        }
        Ok(bucket)
    }

    /// Checks `change` to the settings of `bucket`, without storing it. The response has the
    /// changed settings in [`DRY_RUN_HEADER`], for the client to send with the next request of the
    /// dry run.
    pub(super) fn check_configure<T: Default>(
        &self,
        bucket: &Bucket,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> OperationResult<T> {
        let consent = Consent::accepting_all(&self.principal);
        self.service
            .buckets
            .check_settings_change(&consent, bucket, &change)?;
        self.note_consequences(&consent);
        let mut config = bucket.config.clone();
        change(&mut config)?;

        let json = serde_json::to_string(&AssumedSettings::of(&config)).map_err(Error::internal)?;
        let mut headers = HeaderMap::new();
        set_header(&mut headers, DRY_RUN_HEADER, &json);
        Ok(S3Response::with_headers(T::default(), headers))
    }
}
