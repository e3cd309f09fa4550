//! Decides which of this node's changes a client may follow.

use std::sync::Arc;

use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::{Event, Listener};

use crate::auth::{Denial, Principal, Resource};
use crate::{Error, Service};

impl Service {
    /// Subscribes to this node's changes from now on, each formatted by `format_event`. A key that
    /// is limited to some buckets gets only the new records in these buckets.
    pub fn follow_changes(
        self: Arc<Self>,
        principal: Principal,
        format_event: fn(&EventData) -> Event,
    ) -> Result<Listener<EventData, impl Fn(&EventData) -> Option<Event>>, Error> {
        // A key without the read right on any bucket would never get an event.
        let permissions = self.approximate_permissions(&principal)?;
        // A permission has the form `RIGHT,RIGHT:PATH`.
        let reads = |permission: &String| {
            let mut rights = permission.split(':').next().unwrap_or_default().split(',');
            rights.any(|right| ["read", "list", "admin"].contains(&right))
        };
        if !permissions.iter().any(reads) {
            return Err(Denial::Lacks(Action::ReadNode).into());
        }

        let service = Arc::clone(&self);
        Ok(self.driver.changes().listen(move |change| {
            let is_visible = service.may_follow(&principal, change);
            is_visible.then(|| format_event(change))
        }))
    }

    /// Returns whether the principal may learn of `change`. For an object of this owner, its own
    /// rights must let it both list and read that. It is not enough that the object is public. The
    /// settings of a bucket are also shown to its admins. All else needs the right to read the
    /// whole node.
    fn may_follow(&self, principal: &Principal, change: &EventData) -> bool {
        if principal.is_above_policies() {
            return true;
        }
        let may = |action, resource| self.authorize_private(principal, action, resource).is_ok();
        let EventData::Record { id, .. } = change else {
            return may(Action::ReadNode, Resource::Node);
        };
        let Ok(blob) = id.parse() else { return false };
        let Ok(record) = self.store.blob(blob) else {
            return false;
        };
        let owner = self.buckets.owner;
        let Some((bucket, key)) = record.as_ref().and_then(|record| record.place()) else {
            // The record is in no bucket, or no longer says in which.
            return may(Action::ReadNode, Resource::Node);
        };
        if self.is_foreign_object(blob) {
            return may(Action::ReadNode, Resource::Node);
        }
        if key.is_empty() {
            // The record of the empty key has the settings of its bucket.
            return may(Action::ReadNode, Resource::Node)
                || may(Action::Admin, Resource::Bucket(bucket));
        }
        may(Action::ListBucket, Resource::Listing(owner, bucket, key))
            && may(Action::GetObject, Resource::Object(owner, bucket, key))
    }
}
