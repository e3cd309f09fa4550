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
        if !may_differ(before, after) {
            return Ok(consequences);
        }
        let root = path_of(name, "");
        let access = self.driver.access()?;
        for link in self.store.links(self.store.identity().owner())? {
            let is_valid = || access.check_stored_link(&link, self.driver.now()).is_ok();
            if link.quota.is_none() || !link.path.starts_with(&root) || !is_valid() {
                continue;
            }
            let path = link_fact(&link).path;
            let (_, prefix) = path.split_once('/').unwrap_or_default();
            let refused_before = refuses_uploads(before, name, prefix);
            let refused_after = refuses_uploads(after, name, prefix);
            // `Maybe` means that some uploads are refused, and others are not.
            let (effect, verb) = match (refused_before, refused_after) {
                (Truth::No, Truth::No) | (Truth::Yes, Truth::Yes) => continue,
                (Truth::Maybe, Truth::Maybe) => (Effect::Changes, "changes"),
                (Truth::No, _) | (_, Truth::Yes) => (Effect::Ends, "ends"),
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

/// Returns whether a link's uploads under `prefix` are refused in the bucket `name`.
fn refuses_uploads(config: &BucketConfig, name: &str, prefix: &str) -> Truth {
    if config.site.is_some() || config.is_eventual {
        return Truth::Yes;
    }
    config.publishes_folder(name, prefix)
}

/// Returns whether any setting differs on which [`refuses_uploads`] depends.
fn may_differ(one: &BucketConfig, other: &BucketConfig) -> bool {
    one.site.is_some() != other.site.is_some()
        || one.is_eventual != other.is_eventual
        || one.public != other.public
        || one.policy != other.policy
        || one.public_access_block != other.public_access_block
}
