//! A node's part of an import: its state in the bucket's settings, and the list with which it
//! compares the other server.

use std::collections::BTreeMap;

use gossip_cdn_protocol::Version;
use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::object::import::{ImportState, Imported};
use gossip_cdn_schema::buckets::import::{Annotations, ComparedPage, ComparedVersion};
use gossip_cdn_store::{KeyQuery, ListedObject};

use super::BucketConfig;
use crate::auth::Principal;
use crate::barriers::Freshness;
use crate::multipart::NamedUpload;
use crate::{Error, Service};

/// The versions of a page. Each costs the read of a record.
const PAGE: usize = 1000;

impl Service {
    /// Stores the state of the import into a bucket. At its end, aborts the uploads that it has
    /// left unfinished.
    pub async fn set_import(&self, bucket: &str, state: &ImportState) -> Result<(), Error> {
        if !state.source.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::Invalid(
                "bad-settings",
                "The source of an import must be a URL.".to_owned(),
            ));
        }
        let set = |config: &mut BucketConfig| {
            let running = config.import.as_ref().filter(|import| import.is_running);
            let had_events = running.map_or(!config.events.is_empty(), |import| import.had_events);
            config.import = Some(ImportState {
                had_events,
                ..state.clone()
            });
            Ok(())
        };
        self.buckets.configure(bucket, set).await?;
        if state.is_running {
            return Ok(());
        }
        for (upload, _) in self
            .multipart
            .list(&Principal::Admin, &Freshness::latest(), bucket, "")
            .await?
        {
            if upload.object.imported.is_some() {
                self.multipart
                    .abort(NamedUpload {
                        author: &Principal::Admin,
                        id: &upload.id.to_string(),
                        bucket,
                        key: &upload.object.key,
                    })
                    .await?;
            }
        }
        Ok(())
    }

    /// A page of a bucket's versions with their tags and locks. It begins after that version of the
    /// key `after`.
    pub async fn compared_versions(
        &self,
        bucket: &str,
        after: &str,
        version: Option<ObjectVersionId>,
    ) -> Result<ComparedPage, Error> {
        let page = self
            .buckets
            .versions(
                &Freshness::latest(),
                bucket,
                KeyQuery {
                    after,
                    limit: PAGE,
                    ..KeyQuery::default()
                },
                version,
            )
            .await?;
        let mut versions = Vec::new();
        for (listed, _) in page.versions {
            versions.extend(
                self.buckets
                    .version(bucket, &listed.key, listed.id)?
                    .map(|(_, version)| compared(listed, &version)),
            );
        }
        let next = page.next.and_then(|(key, id)| {
            Some(BTreeMap::from([
                ("after".to_owned(), key),
                ("version".to_owned(), id?.to_string()),
            ]))
        });
        Ok(ComparedPage { versions, next })
    }
}

fn compared(
    ListedObject { key, id, size, .. }: ListedObject,
    version: &Version,
) -> ComparedVersion {
    ComparedVersion {
        key,
        identity: version.content.imported().unwrap_or(Imported {
            id,
            date: version.date().time,
        }),
        etag: version
            .content
            .payload()
            .map(|payload| payload.entity_tag()),
        size,
        annotations: version.object().map(|object| Annotations {
            tags: object.tags.clone(),
            retention: object.retention,
            legal_hold: object.legal_hold,
        }),
        acl: version.object().and_then(|object| object.acl),
        is_by_client: !version.is_by_import(),
    }
}
