//! Ends a bucket's access log and its permission to use webhooks when the bucket is removed, so
//! that a later bucket of the same name inherits neither. Both are in the owner's settings.

use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;

use super::Buckets;
use crate::Error;

impl Buckets {
    /// Takes the removed buckets out of the access logs and the webhooks in `settings`. A bucket
    /// also counts as removed if a new one (another *incarnation*) has its name by now.
    pub(crate) fn forget_removed(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        for (name, incarnation) in settings.incarnations.clone() {
            if self.is_incarnation(&name, incarnation)? {
                continue;
            }
            settings.access_logs.remove(&name);
            for webhook in settings.webhooks.values_mut() {
                webhook.buckets.remove(&name);
            }
            settings.incarnations.remove(&name);
        }
        Ok(())
    }

    /// Notes in `settings` the incarnation of each existing bucket that has an access log or may
    /// use a webhook. [`Self::forget_removed`] later compares the buckets with these notes.
    pub(crate) fn note_incarnations(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        settings.incarnations.clear();
        let of_webhooks = settings.webhooks.values().flat_map(|it| &it.buckets);
        for name in settings.access_logs.keys().chain(of_webhooks) {
            if let Some(incarnation) = self.bucket(name)?.and_then(|bucket| bucket.incarnation) {
                settings.incarnations.insert(name.clone(), incarnation);
            }
        }
        Ok(())
    }

    /// Returns whether the bucket `name` is still that incarnation.
    pub fn is_incarnation(&self, name: &str, incarnation: Incarnation) -> Result<bool, Error> {
        let bucket = self.bucket(name)?;
        Ok(bucket.is_some_and(|bucket| bucket.incarnation == Some(incarnation)))
    }
}
