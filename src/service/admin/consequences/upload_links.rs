//! A link takes no uploads that would be published, so the settings of its bucket stop and restart
//! them.

use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::grant::policy::Truth;
use gossip_cdn_schema::keys::path_of;

use super::{Consequence, Effect, Topic, link_fact};
use crate::Error;
use crate::blobs::Blobs;

impl Blobs {
    /// Returns what changing the settings of the bucket `name` does to the uploads of its links.
    pub(crate) fn changes_of_upload_links(
        &self,
        name: &str,
        before: &BucketConfig,
        after: &BucketConfig,
    ) -> Result<Vec<Consequence>, Error> {
        let mut consequences = Vec::new();
        // Most changes need not read the links.
        if !may_affect_uploads(before, after) {
            return Ok(consequences);
        }
        let root = path_of(name, "");
        let access = self.driver.access()?;
        for link in self.store.links(self.store.identity().owner())? {
            let is_valid = || access.check_stored_link(&link, self.driver.now()).is_ok();
            let takes_uploads = link.quota.is_some();
            let is_into_bucket = link.path.starts_with(&root);
            if !takes_uploads || !is_into_bucket || !is_valid() {
                continue;
            }
            // The fact has the link's path in decoded form, as `BUCKET/PREFIX`.
            let path = link_fact(&link).path;
            let (_, prefix) = path.split_once('/').unwrap_or_default();
            let refused_before = refuses_uploads(before, name, prefix);
            let refused_after = refuses_uploads(after, name, prefix);
            // `Maybe` means that some uploads are refused, and others are not.
            let (effect, verb) = match (refused_before, refused_after) {
                (Truth::No, Truth::No) | (Truth::Yes, Truth::Yes) => continue,
                (Truth::Maybe, Truth::Maybe) => (Effect::Changes, "changes"),
                // More uploads are refused than before.
                (Truth::No, _) | (_, Truth::Yes) => (Effect::Ends, "ends"),
                // Fewer are refused.
                (Truth::Yes, _) | (_, Truth::No) => (Effect::Exposes, "grants"),
            };
            consequences.push(Consequence {
                effect,
                topic: Topic::Link,
                text: format!("{verb} uploads by the link {} into {path}", link.id()),
                path,
            });
        }
        Ok(consequences)
    }
}

/// Returns whether the bucket `name` refuses a link's uploads under `prefix`. A site or an eventual
/// bucket refuses all of them. Any other bucket refuses those that would be public.
fn refuses_uploads(config: &BucketConfig, name: &str, prefix: &str) -> Truth {
    if config.site.is_some() || config.is_eventual {
        return Truth::Yes;
    }
    config.publishes_folder(name, prefix)
}

/// Returns whether any setting differs on which [`refuses_uploads`] depends.
fn may_affect_uploads(one: &BucketConfig, other: &BucketConfig) -> bool {
    one.site.is_some() != other.site.is_some()
        || one.is_eventual != other.is_eventual
        || one.public != other.public
        || one.policy != other.policy
        || one.public_access_block != other.public_access_block
}
