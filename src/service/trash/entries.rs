//! Merges the entries that the owner's live nodes have in their trash.
//!
//! 1. An entry is listed if any node has it.
//! 2. It counts as having been public only if most of the answering nodes have it, and all of those
//!    say so. A node that was away may have missed that the file was made private.
//! 3. Entries may be gone if all nodes that list any have pushed some out. A node that lists none
//!    may be new, and so proves nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::trash::{EntryName, TrashEntry, TrashPath};
use gossip_cdn_protocol::wire::{TrashAnswer, TrashRequest};

use super::nodes::Audience;
use crate::{Error, Service};

/// The entries of a path, in the order of their names.
pub(super) struct MergedEntries<'a> {
    service: &'a Service,
    path: &'a TrashPath,
    /// The last entry of the previous page. It is not returned again, but it is read, because it
    /// may correct the older versions of its file.
    last_of_earlier_page: Option<EntryName>,
    /// The name with which the next call to the nodes begins.
    from: Option<EntryName>,
    has_more: bool,
    fetched: VecDeque<TrashEntry>,
    previous: Option<TrashEntry>,
    /// How many entries were returned.
    pub(super) examined: usize,
    /// The base URLs of the nodes that have not answered a call.
    pub(super) missing: BTreeSet<String>,
    /// Entries up to this time may have left all nodes early.
    pub(super) pushed_out: Option<WallTime>,
}

impl<'a> MergedEntries<'a> {
    /// Begins after the entry `after`, or with the first one.
    pub(super) fn new(service: &'a Service, path: &'a TrashPath, after: Option<EntryName>) -> Self {
        Self {
            service,
            path,
            last_of_earlier_page: after.clone(),
            from: after,
            has_more: true,
            fetched: VecDeque::new(),
            previous: None,
            examined: 0,
            missing: BTreeSet::new(),
            pushed_out: None,
        }
    }

    /// Returns the next entry, or `None` after the last. The versions of a file come newest first.
    /// Each is corrected with the next newer one: see [`TrashEntry::learn_from_later`].
    pub(super) async fn next(&mut self) -> Result<Option<TrashEntry>, Error> {
        loop {
            while self.fetched.is_empty() && self.has_more {
                self.fetch().await?;
            }
            let Some(mut entry) = self.fetched.pop_front() else {
                return Ok(None);
            };
            let name = entry.name();
            if let Some(later) = &self.previous
                && later.name().is_same_file(&name)
            {
                entry.learn_from_later(later);
            }
            self.previous = Some(entry.clone());
            let was_on_earlier_page = self.last_of_earlier_page == Some(name);
            if !was_on_earlier_page {
                self.examined += 1;
                return Ok(Some(entry));
            }
        }
    }

    /// Asks each node for its next page, and merges the answers into `fetched`.
    async fn fetch(&mut self) -> Result<(), Error> {
        let request = TrashRequest::List {
            path: self.path.clone(),
            from: self.from.clone(),
        };
        let answers = self.service.ask_nodes(Audience::Own, request).await?;
        self.missing.extend(answers.missing);
        // A node that lacks room pushes its oldest entries out early, and reports up to which time.
        // An entry is gone only if all nodes have pushed it out, so take the earliest time, or
        // `None` if any node reports none. A node without entries may be new, and does not count.
        let witnesses = answers
            .received
            .iter()
            .filter(|page| !page.entries.is_empty());
        let pushed_out = witnesses.map(|page| page.pushed_out).min().flatten();
        // Over all pages, keep the latest time up to which entries may be gone.
        self.pushed_out = self.pushed_out.max(pushed_out);

        let (entries, next) = merge(answers.received);
        if next.is_some() && next <= self.from {
            return Err(Error::internal(
                "a node's list of its trash does not advance",
            ));
        }
        self.fetched = entries;
        self.has_more = next.is_some();
        self.from = next;
        Ok(())
    }
}

/// Merges one page of each node, up to the first name at which any node has more to send. Returns
/// the entries, and that name, with which the next pages begin. An entry counts as having been
/// public only if most of the pages have it.
fn merge(pages: Vec<TrashAnswer>) -> (VecDeque<TrashEntry>, Option<EntryName>) {
    let nodes = pages.len();
    let next = pages.iter().filter_map(|page| page.next.clone()).min();
    // Each entry, with the number of nodes that have it.
    let mut by_name: BTreeMap<EntryName, (TrashEntry, usize)> = BTreeMap::new();
    for entry in pages.into_iter().flat_map(|page| page.entries) {
        let name = entry.name();
        if let Some((merged, count)) = by_name.get_mut(&name) {
            merged.merge(entry);
            *count += 1;
        } else if next.as_ref().is_none_or(|next| name < *next) {
            by_name.insert(name, (entry, 1));
        }
    }

    let mut entries = VecDeque::new();
    for (mut entry, count) in by_name.into_values() {
        let is_at_majority = 2 * count > nodes;
        if !is_at_majority {
            entry.was_public = false;
        }
        entries.push_back(entry);
    }
    (entries, next)
}
