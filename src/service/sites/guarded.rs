//! Keeps the guards of a site away from public objects.
//!
//! A public object can also be read at the nodes' own addresses, where no rule of its site applies.
//! So a guard over it would seem to protect it, and would not.

use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::site::{FileSource, SiteRule, SiteSettings};
use gossip_cdn_schema::site::paths::{Glob, folded_key};
use gossip_cdn_store::ListedObject;

use crate::encryption::Encryption;
use crate::{Error, Service};

/// Returns whether a rule keeps some visitors out. A rate limit only slows them down.
pub fn restricts_access(rule: &SiteRule) -> bool {
    rule.allow.is_some()
        || rule.password.is_some()
        || rule.signed_by.is_some()
        || rule.forward_auth.is_some()
}

/// Returns whether a guard of `site` may cover an object of its bucket under `prefix`.
pub fn guards_part_of(site: &SiteSettings, prefix: &str) -> bool {
    let prefix = folded_key(prefix);
    let overlaps = |guarded: &String| guarded.starts_with(&prefix) || prefix.starts_with(guarded);
    guarded_prefixes(site).iter().any(overlaps)
}

/// Returns the prefixes of the keys that the guards of `site` may cover, in their
/// [folded](folded_key) form. There are none unless the site serves the files of its bucket.
fn guarded_prefixes(site: &SiteSettings) -> Vec<String> {
    let mut prefixes = Vec::new();
    if site.files != FileSource::Bucket {
        return prefixes;
    }
    // A later rule can override the origin of an earlier one, so read the rules from the last.
    let mut later_rule_serves_files = false;
    for rule in site.rules.iter().rev() {
        let origin = rule.origin.as_ref();
        let sends_to_server = origin.is_some_and(|name| site.origins.contains_key(name));
        let may_reach_files = !sends_to_server || later_rule_serves_files;
        if restricts_access(rule) && may_reach_files {
            prefixes.push(Glob::new(&rule.path).key_prefix().to_owned());
        }
        // The only `origin` that is no server is `files`, which stands for the site's own files.
        let sends_to_files = origin.is_some() && !sends_to_server;
        later_rule_serves_files |= sends_to_files;
    }
    prefixes
}

/// Returns the error for a `path` that would be both guarded and public.
fn public_under_guard(bucket: &str, path: &str) -> Error {
    Error::BucketState(format!(
        "A rule of the site cannot guard public files, because everybody can read them at the \
         nodes' own addresses, and {bucket}/{path} could be both guarded and public. Keep these \
         files and their earlier versions private, and give their rule `private_files = true`."
    ))
}

impl Encryption {
    /// Fails if changing the settings of the bucket `name` from `before` to `after` would put a
    /// guard over a public prefix, or publish a guarded one.
    pub(crate) fn check_guards(
        &self,
        name: &str,
        before: &BucketConfig,
        after: &BucketConfig,
    ) -> Result<(), Error> {
        // Concurrent changes may already have put a guard over a public prefix. That is tolerated
        // while the site stays the same, or it would block all further changes of the bucket.
        let tolerated = if before.site == after.site {
            self.guarded_and_public(name, before)
        } else {
            Vec::new()
        };
        for prefix in self.guarded_and_public(name, after) {
            if !tolerated.contains(&prefix) {
                return Err(public_under_guard(name, &prefix));
            }
        }
        Ok(())
    }

    /// Checks that the object `key` of the bucket `name` may have a public ACL. Fails if a guard of
    /// the bucket's site may cover that key.
    pub(crate) fn check_unguarded(
        &self,
        name: &str,
        config: &BucketConfig,
        key: &str,
    ) -> Result<(), Error> {
        let Some(stored) = &config.site else {
            return Ok(());
        };
        let prefixes = guarded_prefixes(&self.open_site(name, stored)?);
        let folded = folded_key(key);
        if prefixes.iter().any(|prefix| folded.starts_with(prefix)) {
            return Err(public_under_guard(name, key));
        }
        Ok(())
    }

    /// Returns the public prefixes of the bucket `name` that a guard of its site may cover.
    fn guarded_and_public(&self, name: &str, config: &BucketConfig) -> Vec<String> {
        // Nothing is guarded without a site. A site that cannot be decrypted is not served, so it
        // counts as none.
        let Some(Ok(site)) = config.site.as_ref().map(|it| self.open_site(name, it)) else {
            return Vec::new();
        };
        let mut prefixes = Vec::from_iter(config.public_prefixes(name));
        prefixes.retain(|prefix| guards_part_of(&site, prefix));
        prefixes
    }
}

impl Service {
    /// Fails if `site` would put a new guard over an object of the bucket `name` that has a public
    /// ACL. If there is a new guard, this reads all keys of the bucket.
    pub(crate) async fn check_guarded_files(
        &self,
        name: &str,
        site: &SiteSettings,
    ) -> Result<(), Error> {
        let old_site = self.site_settings(name).ok().flatten();
        let old_prefixes = guarded_prefixes(&old_site.unwrap_or_default());
        let mut new_prefixes = guarded_prefixes(site);
        new_prefixes.retain(|prefix| !old_prefixes.contains(prefix));
        if new_prefixes.is_empty() {
            return Ok(());
        }
        let check = |object: ListedObject| {
            let key = folded_key(&object.key);
            if new_prefixes.iter().any(|prefix| key.starts_with(prefix))
                && self.has_public_acl(name, &object.key)?
            {
                return Err(public_under_guard(name, &object.key));
            }
            Ok(true) // Continue the scan.
        };
        // The prefixes are normalized by `folded_key`, and the stored keys are not. So a matching
        // key may be anywhere in the bucket.
        self.buckets.scan(name, "", check).await
    }
}
