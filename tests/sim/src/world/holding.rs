//! Lets a scripted scenario delay chosen calls, so that it reaches an order of events that random
//! seeds rarely do.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::wire::{
    Answer, Compared, Envelope, Kind, RecordsRequest, Request, Rumors,
};

use super::perform::pushes::Incoming;
use super::{Event, World};

/// The calls that do not arrive for now.
#[derive(Debug, Default)]
pub(super) struct Held {
    events: BTreeMap<(usize, Kind), Vec<Event>>,
    /// The hosts to which gossip brings no records.
    deaf: BTreeSet<usize>,
}

impl World {
    /// From now on, the requests and answers of that kind wait before they reach the host.
    pub fn hold(&mut self, host: usize, kind: Kind) {
        self.held.events.entry((host, kind)).or_default();
    }

    /// They arrive now, in their order.
    pub fn release(&mut self, host: usize, kind: Kind) {
        let events = self.held.events.remove(&(host, kind)).unwrap_or_default();
        for event in events {
            self.at(self.now, event);
        }
    }

    /// From now on, neither rumors nor reconciliations bring records to the host.
    pub fn deafen(&mut self, host: usize) {
        self.held.deaf.insert(host);
    }

    /// What arrives of an event now.
    pub(super) fn unless_held(&mut self, mut event: Event) -> Option<Event> {
        if self.held.events.is_empty() && self.held.deaf.is_empty() {
            return Some(event);
        }
        let mut call = None;
        if let Event::Request(to, Incoming { request, .. }) = &mut event {
            call = Some((*to, request.body.kind()));
            let is_deaf = self.held.deaf.contains(to);
            if let (
                true,
                Request::Rumors(Rumors { records, .. })
                | Request::Records(RecordsRequest { give: records, .. }),
            ) = (is_deaf, &mut request.body)
            {
                records.clear();
            }
        } else if let Event::Answered((to, _), own, result, _) = &mut event {
            call = self.hosts[*to]
                .calls
                .get(own)
                .and_then(|kind| Some((*to, (*kind)?)));
            if let Ok(Envelope {
                body: Answer::Exchange(compared),
                ..
            }) = result
                && self.held.deaf.contains(to)
            {
                *compared = Compared {
                    root: None,
                    sketch: None,
                    cells: vec![],
                    ..compared.clone()
                };
            }
        }
        let Some(held) = call.and_then(|call| self.held.events.get_mut(&call)) else {
            return Some(event);
        };
        held.push(event);
        None
    }
}
