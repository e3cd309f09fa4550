//! Checks the broadcast properties of the message history, by observing all nodes from outside.
//!
//! 1. **No creation.** Every delivered message was sent, with the same content, by a client of its
//!    sender.
//! 2. **No duplication.** A node delivers each message once and under one id, even across restarts.
//!    It assigns delivery indexes in order, each once.
//! 3. **Causal order.** Every node delivers a message after everything that its sender had
//!    delivered before sending it, and after the sender's earlier messages on the same channel. An
//!    ordered message counts as delivered once its client has been told so.
//! 4. **Total order.** A slot and number identify the same message on every node, and in the
//!    response to the client.
//! 5. **Validity and uniform agreement.** After all faults have healed, every node delivers every
//!    message that any node accepted or delivered.
//!
//! If two logs were created, each must have these properties, and all nodes must end up in the same
//! one. Every accepted message must be delivered there, unless the other log delivered it before
//! its node switched.
//!
//! Restoring a disk from a backup counts as one node failing and another starting from the backup.
//! For such a host:
//!
//! 6. The disk determines what the host has delivered. The host continues from the disk's index,
//!    and delivers the later messages again.
//! 7. An accepted message that the restore erased must be delivered only if some node has already
//!    delivered it.
//! 8. A message that the node had not yet sent to any peer may be sent under the node's next key.
//! 9. Messages that are still unsent when a disk is copied or backed up may be delivered once per
//!    copy, because each copy assumes that no other node has them. The same applies to undelivered
//!    messages that are sent again because the node switches logs.
//! 10. A voter that replaces its key no longer counts as a voter. If the majority is lost this way,
//!     no further guarantees apply.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::io::{Said, Standing};
use gossip_cdn_protocol::log::disk::{Founding, Order, Place};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::log::memory::MemoryLog;
use gossip_cdn_protocol::log::message::{Body, Channel, Message, MessageId};

/// The messages of one log that a host has delivered.
#[derive(Debug, Default)]
struct Deliveries {
    index: u64,
    number: u64,
    last: BTreeMap<(Channel, NodeId), u64>,
    /// The last ordered body of each sender, numbered as they were said.
    latest: BTreeMap<NodeId, u64>,
    bodies: BTreeSet<Vec<u8>>,
}

impl Deliveries {
    fn take(&mut self, place: Place, message: &Message) {
        self.index = place.index;
        self.number = place.order.map_or(self.number, |order| order.number);
        self.last
            .insert((place.id.channel, place.id.sender), place.id.sequence);
        self.bodies.insert(message.body.bytes().to_vec());
        if place.order.is_some() {
            self.latest.insert(place.id.sender, number(&message.body));
        }
    }

    fn has(&self, id: MessageId) -> bool {
        self.last
            .get(&(id.channel, id.sender))
            .is_some_and(|last| id.sequence <= *last)
    }
}

/// The number of a body. Bodies are numbered in the order in which clients send them.
fn number(body: &Body) -> u64 {
    let text = std::str::from_utf8(body.bytes())
        .ok()
        .and_then(|text| text.strip_prefix("message "));
    text.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// All messages that were sent and delivered.
#[derive(Debug, Default)]
pub(crate) struct Chronicle {
    /// Bodies by the node to which a client sent them.
    said: BTreeMap<NodeId, BTreeSet<Vec<u8>>>,
    /// Bodies of accepted messages, with the host that accepted each.
    accepted: BTreeMap<Vec<u8>, usize>,
    deliveries: BTreeMap<(usize, Founding), Deliveries>,
    order: BTreeMap<(Founding, u64), (MessageId, Order)>,
    /// The places that clients were told before the delivery was on disk.
    answered: BTreeMap<(Founding, MessageId), Order>,
    /// The last ordered message of each host whose client was told its place.
    waited: BTreeMap<usize, (Founding, u64)>,
    /// For each body, its host's entry of `waited` at the time when a client sent it.
    behind: BTreeMap<Vec<u8>, (Founding, u64)>,
    /// The name of each body in each log, and the body of each name.
    delivered: BTreeMap<(Founding, Vec<u8>), MessageId>,
    names: BTreeMap<(Founding, MessageId), Vec<u8>>,
    /// Bodies that may be delivered more than once, because a disk with them was copied or backed
    /// up.
    doubled: BTreeSet<Vec<u8>>,
    /// The key that a node gave up, for each key that it took instead.
    before: BTreeMap<NodeId, NodeId>,
    next: u64,
}

/// Whether a majority of the voters of each log is among these nodes. A node that went over to
/// another log votes no more in the first.
pub(crate) fn has_majority(disks: &[(usize, NodeId, &MemoryLog)]) -> bool {
    let mut last: BTreeMap<Founding, (Epoch, BTreeSet<NodeId>)> = BTreeMap::new();
    for (id, founding, epoch) in disks
        .iter()
        .filter_map(|(_, id, disk)| Some((*id, disk.founding()?, disk.epoch()?)))
    {
        let (known, here) = last
            .entry(founding)
            .or_insert_with(|| (epoch.clone(), BTreeSet::new()));
        here.insert(id);
        if known.number < epoch.number {
            *known = epoch;
        }
    }
    last.values().all(|(epoch, here)| epoch.is_majority(here))
}

impl Chronicle {
    /// A new body, unlike all others.
    pub(crate) fn body(&mut self, host: usize, node: NodeId) -> Body {
        self.next += 1;
        let bytes = format!("message {}", self.next).into_bytes();
        self.behind
            .extend(self.waited.get(&host).map(|last| (bytes.clone(), *last)));
        self.said.entry(node).or_default().insert(bytes.clone());
        Body::of(bytes)
    }

    /// Number of messages that clients sent.
    pub(crate) fn said(&self) -> u64 {
        self.next
    }

    /// Number of them that were delivered somewhere.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.len() as u64
    }

    /// A client was told that its message is durable.
    pub(crate) fn on_said(
        &mut self,
        host: usize,
        said: Said,
        disk: &MemoryLog,
    ) -> Result<(), String> {
        use gossip_cdn_protocol::log::disk::LogStore as _;
        // A delivered message may belong to a log that the node left at the same moment.
        let delivered = match said.standing {
            Standing::Delivered(place) => disk.at(place).map(|(_, message)| message.clone()),
            Standing::Ordered(order) => {
                let founding = disk
                    .founding()
                    .ok_or_else(|| format!("{} was decided in no log", said.id))?;
                self.answered.insert((founding, said.id), order);
                let last = self.waited.entry(host).or_insert((founding, 0));
                let before = if last.0 == founding { last.1 } else { 0 };
                *last = (founding, order.number.max(before));
                if self
                    .order
                    .get(&(founding, order.number))
                    .is_some_and(|known| *known != (said.id, order))
                {
                    return Err(format!(
                        "{} is said to be {}, which another one is",
                        said.id, order.number
                    ));
                }
                None
            }
            Standing::Pending => None,
        };
        match delivered.or_else(|| disk.message(said.id).ok().flatten()) {
            Some(message) => {
                self.accepted.insert(message.body.bytes().to_vec(), host);
                Ok(())
            }
            None => Err(format!("{} was accepted and is not on disk", said.id)),
        }
    }

    /// A disk was copied or backed up. `left` tells whether nodes of this world may leave their
    /// log.
    pub(crate) fn on_copy(&mut self, disk: &MemoryLog, left: bool) {
        let body = |message: &Message| message.body.bytes().to_vec();
        self.doubled.extend(disk.withheld().map(body));
        if left || disk.founding().is_none() {
            self.doubled.extend(disk.kept().map(body));
        }
    }

    /// A node took another key.
    pub(crate) fn on_key(&mut self, was: NodeId, is: NodeId) {
        self.before.insert(is, was);
    }

    /// The disk of a host was put back.
    pub(crate) fn on_put_back(&mut self, host: usize, disk: &MemoryLog) {
        self.deliveries.retain(|(of, _), _| *of != host);
        self.waited.remove(&host);
        let there: BTreeSet<&[u8]> = disk.said().map(|message| message.body.bytes()).collect();
        self.accepted
            .retain(|body, by| *by != host || there.contains(&body[..]));
    }

    /// Whether a client of that node sent this body, under its present key or an earlier one.
    fn was_said(&self, sender: NodeId, body: &[u8]) -> bool {
        let keys = std::iter::successors(Some(sender), |key| self.before.get(key).copied());
        keys.into_iter()
            .any(|key| self.said.get(&key).is_some_and(|said| said.contains(body)))
    }

    /// A host reports a durable delivery.
    pub(crate) fn on_delivered(
        &mut self,
        host: usize,
        place: Place,
        disk: &MemoryLog,
    ) -> Result<(), String> {
        match disk.at(place) {
            Some((founding, message)) => self.check_delivery(host, founding, place, message),
            None => Err(format!(
                "n{host} delivered {}, which is not on its disk",
                place.id
            )),
        }
    }

    /// A host starts with what is on its disk. That includes deliveries that it could not report
    /// before it ended.
    pub(crate) fn on_start(&mut self, host: usize, disk: &MemoryLog) -> Result<(), String> {
        let Some(founding) = disk.founding() else {
            return Ok(());
        };
        let known = self
            .deliveries
            .get(&(host, founding))
            .map_or(0, |deliveries| deliveries.index);
        let fresh: Vec<(Place, Message)> = disk
            .delivered()
            .filter(|(place, _)| place.index > known)
            .map(|(place, message)| (*place, message.clone()))
            .collect();
        fresh
            .iter()
            .try_for_each(|(place, message)| self.check_delivery(host, founding, *place, message))
    }

    fn check_delivery(
        &mut self,
        host: usize,
        founding: Founding,
        place: Place,
        message: &Message,
    ) -> Result<(), String> {
        let id = place.id;
        let fail = |what: &str| Err(format!("n{host} delivers {id} {what}"));
        if !self.was_said(id.sender, message.body.bytes()) {
            return fail("which its sender never said");
        }
        let deliveries = self.deliveries.entry((host, founding)).or_default();
        if place.index != deliveries.index + 1 {
            return fail(&format!(
                "as number {} after {}",
                place.index, deliveries.index
            ));
        }
        let last = deliveries
            .last
            .get(&(id.channel, id.sender))
            .map_or(0, |last| *last);
        if !message.follows(last) {
            return fail(&format!("after that sender's number {last}"));
        }
        if let Some(before) = message
            .frontier
            .newest
            .iter()
            .find(|before| !deliveries.has(**before))
        {
            return fail(&format!("before {before}"));
        }
        let is_single = !self.doubled.contains(message.body.bytes());
        if let Some(latest) = deliveries
            .latest
            .get(&id.sender)
            .filter(|latest| is_single && number(&message.body) < **latest)
        {
            return fail(&format!("after message {latest}, which was said later"));
        }
        let behind = self
            .behind
            .get(message.body.bytes())
            .filter(|(log, number)| *log == founding && *number > deliveries.number);
        if let Some((_, number)) = behind.filter(|_| place.order.is_none()) {
            return fail(&format!(
                "before the ordered message {number}, which its client knew to be delivered"
            ));
        }
        if deliveries.bodies.contains(message.body.bytes())
            && !self.doubled.contains(message.body.bytes())
        {
            return fail(&format!(
                "a second time, under another name: {}",
                String::from_utf8_lossy(message.body.bytes())
            ));
        }
        if let Some(order) = place
            .order
            .filter(|order| order.number != deliveries.number + 1)
        {
            return fail(&format!(
                "as {} in the common order after {}",
                order.number, deliveries.number
            ));
        }
        deliveries.take(place, message);
        if let Some(order) = place.order {
            if self
                .answered
                .get(&(founding, id))
                .is_some_and(|answered| *answered != order)
            {
                return fail("elsewhere than its client was told");
            }
            let (known, at) = self
                .order
                .entry((founding, order.number))
                .or_insert((id, order));
            if (*known, *at) != (id, order) {
                return fail(&format!("where {known} stands elsewhere"));
            }
        }
        // Everything that is ordered up to the slot of its frontier comes before it.
        let next = self
            .order
            .get(&(founding, deliveries.number + 1))
            .map(|(_, order)| order.slot);
        if next.is_some_and(|slot| slot <= message.frontier.slot) {
            return fail(&format!("before all of slot {}", message.frontier.slot));
        }
        self.check_name(host, founding, id, message)
    }

    /// Checks that an id names one body in a log, and that a body has one id.
    fn check_name(
        &mut self,
        host: usize,
        founding: Founding,
        id: MessageId,
        message: &Message,
    ) -> Result<(), String> {
        let fail = |what: &str| Err(format!("n{host} delivers {id} {what}"));
        let body = message.body.bytes().to_vec();
        if *self
            .names
            .entry((founding, id))
            .or_insert_with(|| body.clone())
            != body
        {
            return fail("which is another message elsewhere");
        }
        let twice = self.doubled.contains(&body);
        let known = *self.delivered.entry((founding, body)).or_insert(id);
        if known == id || twice {
            Ok(())
        } else {
            fail(&format!("which was delivered as {known} before"))
        }
    }

    /// Why the histories of these nodes are not equal and complete; `None` if they are.
    pub(crate) fn gap(&self, disks: &[(usize, NodeId, &MemoryLog)]) -> Option<String> {
        let decides = has_majority(disks);
        let mut common: Option<(usize, Founding)> = None;
        for (host, _, disk) in disks {
            let Some(founding) = disk.founding() else {
                return Some(format!("n{host} belongs to no log"));
            };
            let (first, theirs) = *common.get_or_insert((*host, founding));
            if theirs != founding {
                return Some(format!("n{first} and n{host} belong to different logs"));
            }
            let deliveries = self.deliveries.get(&(*host, founding));
            let mut here = self
                .delivered
                .iter()
                .filter(|((log, _), _)| *log == founding)
                .map(|(_, id)| id);
            if let Some(id) = here
                .find(|id| decides && !deliveries.is_some_and(|deliveries| deliveries.has(**id)))
            {
                return Some(format!("n{host} lacks {id}, which was delivered elsewhere"));
            }
        }
        let delivered: BTreeSet<&Vec<u8>> = self.delivered.keys().map(|(_, body)| body).collect();
        let lost = self
            .accepted
            .keys()
            .find(|body| decides && !delivered.contains(body));
        lost.map(|body| {
            format!(
                "nobody delivered {:?}, which was accepted",
                String::from_utf8_lossy(body)
            )
        })
    }
}
