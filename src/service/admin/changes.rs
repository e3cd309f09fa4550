//! Decides which of this node's changes a client may follow.

use std::sync::Arc;

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::{Event, Listener};

use crate::auth::{Denial, Exposure, Principal, Resource};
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
        if let Some(key) = principal.issued_key()
            && !key.scope.allows_anywhere(Right::Read)
        {
            return Err(Denial::Lacks(Right::Read).into());
        }

        let sees_all = self.allows(&principal, Right::Read, Resource::Node);
        let service = Arc::clone(&self);
        Ok(self.driver.changes().listen(move |change| {
            let is_visible = sees_all || service.is_readable_record(&principal, change);
            is_visible.then(|| format_event(change))
        }))
    }

    /// Returns whether the change is about an object that the principal's own key may both list and
    /// read. It is not enough that the object is public.
    fn is_readable_record(&self, principal: &Principal, change: &EventData) -> bool {
        let EventData::Record { id, .. } = change else {
            return false;
        };
        let Ok(blob) = id.parse() else { return false };
        let Ok(Some(record)) = self.store.blob(blob) else {
            return false;
        };
        let Some((bucket, key)) = record.place() else {
            return false;
        };

        let listing = Resource::Listing(self.buckets.owner, bucket, key);
        if principal.check(Right::List, listing).is_err() {
            return false;
        }
        // `Private` means that the principal's key, and not public access, allows the read.
        let exposure = self.authorize(principal, Right::Read, Resource::Blob(blob));
        matches!(exposure, Ok(Exposure::Private))
    }
}
