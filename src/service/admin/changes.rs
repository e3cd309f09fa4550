//! Decides which of this node's changes a client may follow.

use std::sync::Arc;

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::{Event, Listener};

use crate::auth::{Denial, Exposure, Principal, Resource};
use crate::{Error, Service};

impl Service {
    /// The changes from now on, each formatted by `event`. A key that is limited to some buckets
    /// gets only the new records in these buckets.
    pub fn follow_changes(
        self: Arc<Self>,
        principal: Principal,
        event: fn(&EventData) -> Event,
    ) -> Result<Listener<EventData, impl Fn(&EventData) -> Option<Event>>, Error> {
        // A key without the read right on any bucket would never get an event.
        if principal
            .issued_key()
            .is_some_and(|key| !key.scope.allows_anywhere(Right::Read))
        {
            return Err(Denial::Lacks(Right::Read).into());
        }
        let sees_all = self.allows(&principal, Right::Read, Resource::Node);
        let service = Arc::clone(&self);
        Ok(self.driver.changes().listen(move |change| {
            (sees_all || service.is_readable_record(&principal, change)).then(|| event(change))
        }))
    }

    /// Whether the change is a record that the principal may read because of its key.
    fn is_readable_record(&self, principal: &Principal, change: &EventData) -> bool {
        let EventData::Record { id, .. } = change else {
            return false;
        };
        let Ok(blob) = id.parse() else { return false };
        let record = self.store.blob(blob).ok().flatten().unwrap_or_default();
        let may_list = |(bucket, key)| {
            principal
                .check(
                    Right::List,
                    Resource::Listing(self.buckets.owner, bucket, key),
                )
                .is_ok()
        };
        record.place().is_some_and(may_list)
            && matches!(
                self.authorize(principal, Right::Read, Resource::Blob(blob)),
                Ok(Exposure::Private)
            )
    }
}
