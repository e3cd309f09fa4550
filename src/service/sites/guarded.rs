//! Keeps the guards of a site away from public objects.
//!
//! A public object can also be read at the nodes' own addresses, where no rule of its site applies.
//! So a guard over it would seem to protect it, and would not.

use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::site::{FileSource, SiteRule, SiteSettings};
use gossip_cdn_protocol::model::grant::policy::Truth;
use percent_encoding::percent_decode_str;

use crate::encryption::Encryption;
use crate::{Error, Service};

/// Returns whether a rule keeps some visitors out. A rate limit only slows them down.
pub fn restricts_access(rule: &SiteRule) -> bool {
    rule.allow.is_some()
        || rule.password.is_some()
        || rule.signed_by.is_some()
        || rule.forward_auth.is_some()
}

/// Returns the prefixes of the keys that the guards of `site` may cover, if it serves its bucket.
pub fn guarded_prefixes(site: &SiteSettings) -> Vec<String> {
    let mut prefixes = Vec::new();
    if site.files != FileSource::Bucket {
        return prefixes;
    }
    let mut may_return_to_files = false;
    for rule in site.rules.iter().rev() {
        let has_server = (rule.origin.as_ref()).is_some_and(|it| site.origins.contains_key(it));
        if restricts_access(rule) && (!has_server || may_return_to_files) {
            prefixes.push(fixed_prefix(&rule.path));
        }
        may_return_to_files |= rule.origin.is_some() && !has_server;
    }
    prefixes
}

/// Returns the text with which all keys begin that the pattern of a rule matches.
fn fixed_prefix(pattern: &str) -> String {
    let decoded = percent_decode_str(pattern).decode_utf8_lossy();
    let before_star = decoded.split('*').next().unwrap_or_default();
    let fixed = match before_star.split_once("/:") {
        Some((before_placeholder, _)) => &format!("{before_placeholder}/"),
        None => before_star,
    };
    fixed.trim_start_matches('/').to_owned()
}

fn public_under_guard(bucket: &str, path: &str) -> Error {
    Error::BucketState(format!(
        "A rule of the site cannot guard public files, because everybody can read them at the \
         nodes' own addresses, and {bucket}/{path} would be both guarded and public. Keep these \
         files private, and give their rule `private_files = true`."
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
        let known = self.guarded_and_public(name, before);
        for prefix in self.guarded_and_public(name, after) {
            if !known.contains(&prefix) {
                return Err(public_under_guard(name, &prefix));
            }
        }
        Ok(())
    }

    fn guarded_and_public(&self, name: &str, config: &BucketConfig) -> Vec<String> {
        // A site whose key is lost is not served.
        let Some(Ok(site)) = config.site.as_ref().map(|it| self.open_site(name, it)) else {
            return Vec::new();
        };
        let mut prefixes = guarded_prefixes(&site);
        prefixes.retain(|prefix| config.publishes_folder(name, prefix) != Truth::No);
        prefixes
    }
}

impl Service {
    /// Fails if `site` would put a new guard over an object of the bucket `name` that has a public
    /// ACL. This reads the records of all objects under the new guards.
    pub(crate) async fn check_guarded_files(
        &self,
        name: &str,
        site: &SiteSettings,
    ) -> Result<(), Error> {
        let old_site = self.site_settings(name).ok().flatten();
        let known = guarded_prefixes(&old_site.unwrap_or_default());
        for prefix in guarded_prefixes(site) {
            if !known.contains(&prefix)
                && let Some(key) = self.public_keys(name, &prefix).await?.first()
            {
                return Err(public_under_guard(name, key));
            }
        }
        Ok(())
    }
}
