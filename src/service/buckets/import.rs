//! What a node does for an import from another S3 server: it stores the import's state in the
//! bucket's settings, and lists the versions that the import compares with those of the other
//! server.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::import::{ImportState, Imported};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::{Content, Version};
use gossip_cdn_schema::buckets::import::{Annotations, ComparedPage, ComparedVersion};
use gossip_cdn_store::{KeyQuery, ListedObject};

use super::BucketConfig;
use crate::admin::consequences::Consent;
use crate::auth::Principal;
use crate::barriers::Freshness;
use crate::multipart::NamedUpload;
use crate::{Error, Service};

/// The number of versions on a page. Each costs the read of a record.
const PAGE_SIZE: usize = 1000;

impl Service {
    /// Stores the state of an import in the bucket's settings. When the import has ended, aborts
    /// the multipart uploads that it has left unfinished. A dry run only checks the change.
    pub async fn set_import(
        &self,
        bucket: &str,
        state: &ImportState,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        if !state.source.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::Invalid(
                "bad-settings",
                "The source of an import must be a URL.".to_owned(),
            ));
        }

        let store_state = |config: &mut BucketConfig| {
            // `had_events` describes the bucket as it was when the import began.
            let had_events = match &config.import {
                Some(import) if import.is_running => import.had_events,
                Some(_) | None => !config.events.is_empty(),
            };
            config.import = Some(ImportState {
                had_events,
                ..state.clone()
            });
            Ok(())
        };
        if is_dry_run {
            self.buckets.preview(bucket, store_state).await?;
            return Ok(());
        }
        self.buckets
            .configure(&Consent::by_node(), bucket, store_state)
            .await?;

        if !state.is_running {
            self.abort_imported_uploads(bucket).await?;
        }
        Ok(())
    }

    /// Aborts the multipart uploads that an import has begun in a bucket.
    async fn abort_imported_uploads(&self, bucket: &str) -> Result<(), Error> {
        let uploads = self
            .multipart
            .list(&Principal::ADMIN, &Freshness::latest(), bucket, "")
            .await?;
        for (upload, _) in uploads {
            if upload.object.imported.is_some() {
                let named_upload = NamedUpload {
                    author: &Principal::ADMIN,
                    id: &upload.id.to_string(),
                    bucket,
                    key: &upload.object.key,
                };
                self.multipart.abort(named_upload).await?;
            }
        }
        Ok(())
    }

    /// Lists a page of a bucket's versions with their tags and locks, for an import to compare. The
    /// page begins after the version `version` of the key `after`.
    pub async fn compared_versions(
        &self,
        bucket: &str,
        after: &str,
        version: Option<ObjectVersionId>,
    ) -> Result<ComparedPage, Error> {
        let query = KeyQuery {
            after,
            limit: PAGE_SIZE,
            ..KeyQuery::default()
        };
        let page = self
            .buckets
            .versions(&Freshness::latest(), bucket, query, version)
            .await?;

        let mut versions = Vec::new();
        for (listed, _) in page.versions {
            if let Some((blob, mut version)) =
                self.buckets.version(bucket, &listed.key, listed.id)?
            {
                if let Content::Payload(payload) = &mut version.content {
                    *payload = self.encryption.decrypt(blob, payload)?;
                }
                versions.push(describe_for_comparison(listed, &version));
            }
        }

        // The query parameters of the next page.
        let next = match page.next {
            Some((key, Some(id))) => Some(BTreeMap::from([
                ("after".to_owned(), key),
                ("version".to_owned(), id.to_string()),
            ])),
            Some((_, None)) | None => None,
        };
        Ok(ComparedPage { versions, next })
    }
}

/// Returns the fields by which an import compares a version with that at the other server.
fn describe_for_comparison(listed: ListedObject, version: &Version) -> ComparedVersion {
    // An imported version is known by the id and the date that it has at the other server.
    let local_identity = Imported {
        id: listed.id,
        date: version.date().time,
    };
    ComparedVersion {
        key: listed.key,
        identity: version.content.imported().unwrap_or(local_identity),
        etag: version
            .content
            .payload()
            .map(|payload| payload.entity_tag()),
        size: listed.size,
        annotations: version.object().map(|object| Annotations {
            tags: object.tags.clone(),
            retention: object.retention,
            legal_hold: object.legal_hold,
        }),
        acl: version.object().and_then(|object| object.acl),
        is_by_client: !version.is_by_import(),
    }
}
