//! Makes the requests of one client wait for each other, so that only one of them competes for a
//! shared resource. Clients then take turns, however many requests each has sent.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::Client;

type Line = tokio::sync::Mutex<()>;

/// A line for each client that has waiting requests. The caller bounds their number.
#[derive(Debug, Default)]
pub struct Lines(Mutex<BTreeMap<Client, Weak<Line>>>);

impl Lines {
    /// Waits until the earlier requests of `client` have left its line. This one leaves it when the
    /// result is dropped.
    pub async fn join(&self, client: Client) -> OwnedMutexGuard<()> {
        self.line_of(client).lock_owned().await
    }

    /// Returns the line of `client`, and creates it if necessary.
    fn line_of(&self, client: Client) -> Arc<Line> {
        let mut lines = self.0.lock();
        if let Some(line) = lines.get(&client).and_then(Weak::upgrade) {
            return line;
        }
        // Forget the lines in which no request is left.
        lines.retain(|_, line| line.strong_count() > 0);
        let line = Arc::default();
        lines.insert(client, Arc::downgrade(&line));
        line
    }
}
