//! Reads all objects under a prefix, without holding up the other requests of the thread.

use gossip_cdn_store::{KeyQuery, ListedObject};

use super::Buckets;
use crate::Error;

/// How many objects are examined before other requests get a turn.
const PAGE: usize = 200;

impl Buckets {
    /// Passes each object under `prefix` in the local store to `visit`, in the order of their keys,
    /// until that returns false or fails.
    pub(crate) async fn scan(
        &self,
        bucket: &str,
        prefix: &str,
        mut visit: impl FnMut(ListedObject) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut next = Some(String::new());
        while let Some(after) = &next {
            let query = KeyQuery {
                prefix,
                after,
                limit: PAGE,
                ..KeyQuery::default()
            };
            let page = self.store.objects(self.owner, bucket, query)?;
            for object in page.objects {
                if !visit(object)? {
                    return Ok(());
                }
            }
            next = page.next;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
