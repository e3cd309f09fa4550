//! Records a run as text, with one line per event. The same seed always produces the same
//! transcript.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::log::message::{Channel, MessageId};
use gossip_cdn_protocol::log::ordered::{Step, Vote};
use gossip_cdn_protocol::log::outcome::PinChange;
use gossip_cdn_protocol::log::rpc::{Ask, LogAnswer};
use gossip_cdn_protocol::model::member::Suspicion;
use gossip_cdn_protocol::wire::{Answer, RecordEntry, Request};
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, Event, Member, NodeId, Persist, Record, Version, VersionId,
};

/// The lines so far. A silent transcript formats nothing and costs nothing.
#[derive(Debug, Default)]
pub struct Transcript {
    on: bool,
    text: String,
    names: BTreeMap<NodeId, usize>,
}

impl Transcript {
    /// A transcript that records, or a silent one.
    pub(crate) fn new(on: bool) -> Self {
        Self {
            on,
            ..Self::default()
        }
    }

    /// All lines.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn is_on(&self) -> bool {
        self.on
    }

    /// From now on the node of that id is called `n<host>`.
    pub(crate) fn name(&mut self, id: NodeId, host: usize) {
        self.names.insert(id, host);
    }

    /// Writes a line about a host, or about the world if `host` is `None`.
    pub(crate) fn line(&mut self, now: u64, host: Option<usize>, what: fmt::Arguments<'_>) {
        if !self.on {
            return;
        }
        let seconds = now / 1_000_000;
        let micros = now % 1_000_000;
        let who = host.map_or("--".into(), |host| format!("n{host}"));
        // Writing to a string cannot fail.
        let written = writeln!(self.text, "{seconds:>4}.{micros:06} {who}  {what}");
        debug_assert!(written.is_ok());
    }

    /// A node's short name.
    pub(crate) fn node(&self, id: NodeId) -> String {
        self.names
            .get(&id)
            .map_or_else(|| "n?".into(), |host| format!("n{host}"))
    }

    pub(crate) fn request(&self, request: &Request) -> String {
        match request {
            Request::Exchange(digest) => {
                format!("exchange root {}", root(&digest.root.to_string()))
            }
            Request::Cells(cells) => format!("cells {} to {}", cells.from, cells.to),
            Request::Partitions(_) => "partitions".into(),
            Request::Sketches(sketches) => format!(
                "sketches of {} partitions, {} cells each",
                sketches.partitions.len(),
                sketches.cells
            ),
            Request::Items(items) => format!(
                "items of {} partitions from {:016x}",
                items.partitions.len(),
                items.from.unwrap_or(0)
            ),
            Request::Records(records) => format!(
                "records give [{}] ask {}",
                self.entries(&records.give),
                records.ask.len()
            ),
            Request::Members(list) => {
                format!(
                    "{} [{}]",
                    if list.full {
                        "all members"
                    } else {
                        "recent members"
                    },
                    self.members(&list.members)
                )
            }
            Request::Rumors(rumors) => {
                let wishes = if rumors.acks.is_empty() {
                    String::new()
                } else {
                    format!(", wishes {} receipts", rumors.acks.len())
                };
                let mut text = format!("rumors [{}]{wishes}", self.entries(&rumors.records));
                if !rumors.members.is_empty() {
                    text += &format!(" of members [{}]", self.members(&rumors.members));
                }
                for suspicion in &rumors.suspicions {
                    let Suspicion {
                        id,
                        incarnation,
                        by,
                    } = suspicion;
                    text += &format!(
                        " {} suspects {}:{incarnation}",
                        self.node(*by),
                        self.node(*id)
                    );
                }
                text
            }
            Request::Acks(acks) => {
                let each = acks
                    .acks
                    .iter()
                    .map(|ack| format!("{}={}", blob(ack.id), self.version_id(ack.version)));
                format!("receipts [{}]", each.collect::<Vec<_>>().join(" "))
            }
            Request::Grants(grants) => format!("{} grants", grants.ledger.entries().count()),
            Request::Show(show) => format!("show [{}]", self.entries(&show.records)),
            Request::Holds(holds) => format!("holds {}?", hash(holds.hash)),
            Request::Keeps(asked) => format!("keeps [{}]?", hashes(&asked.hashes)),
            Request::Handoff(asked) => format!("leaving [{}]", hashes(asked.copies.keys())),
            Request::Layout(layout) => format!("layout of {}", layout.offers.len()),
            Request::Probe(probe) => format!("probe {}", self.node(probe.id)),
            Request::Callback(probe) => format!("callback {}", self.node(probe.id)),
            Request::Snapshot(asked) => {
                let after = asked
                    .after
                    .map_or_else(String::new, |after| format!(" after {}", blob(after)));
                format!("snapshot {:02x} to {:02x}{after}", asked.first, asked.last)
            }
            Request::Push(_) => format!("push [{}]", pieces(request)),
            Request::Pin(_) => format!("pin [{}]", pieces(request)),
            Request::Submit(submission) => {
                let each = submission.requests.iter().map(|request| {
                    format!("{} of period {}", blob(request.id.blob), request.period)
                });
                format!(
                    "submit [{}]",
                    each.chain(submission.slot.map(|slot| format!("slot {slot}")))
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
            Request::Barrier(_) => "last vote?".into(),
            Request::Garbage(asked) => format!("garbage [{}]?", hashes(&asked.hashes)),
            Request::Freeze(_) => "freeze".into(),
            Request::Log(call) => format!("log: {}", ask(&call.ask)),
        }
    }

    pub(crate) fn answer(&self, answer: &Answer) -> String {
        match answer {
            Answer::Exchange(compared) => {
                let records = compared.root.map_or_else(
                    || "equal".into(),
                    |theirs| format!("root {}", root(&theirs.to_string())),
                );
                let members = if compared.members.is_some() {
                    ", other members"
                } else {
                    ""
                };
                format!(
                    "exchange {records}{members}, {} cells",
                    compared.cells.len()
                )
            }
            Answer::Cells(answer) => format!("{} cells", answer.cells.len()),
            Answer::Partitions(_) => "partitions".into(),
            Answer::Sketches(answer) => format!("{} cells of partitions", answer.cells.len()),
            Answer::Items(answer) => format!("{} items", answer.items.len()),
            Answer::Records(records) => format!(
                "records give [{}] seen {}",
                self.entries(&records.give),
                records.seen
            ),
            Answer::Members(list) => format!("members [{}]", self.members(&list.members)),
            Answer::Taken(_) => "taken".into(),
            Answer::Snapshot(page) => {
                let next = page
                    .next
                    .map_or_else(String::new, |next| format!(", more after {}", blob(next)));
                format!("snapshot give [{}]{next}", self.entries(&page.give))
            }
            Answer::Grants(grants) => format!("{} grants", grants.ledger.entries().count()),
            Answer::Holds(answer) => if answer.holds { "held" } else { "not held" }.into(),
            Answer::Keeps(kept) => {
                let shards = String::from_iter(
                    kept.shards
                        .iter()
                        .map(|(block, shards)| format!(" {}{shards:?}", hash(*block))),
                );
                format!("keeps [{}]{shards}", hashes(&kept.hashes))
            }
            Answer::Layout(layout) => format!("layout of {}", layout.offers.len()),
            Answer::Probe(probed) => if probed.alive { "alive" } else { "not reached" }.into(),
            Answer::Pin(answer) => format!("pins {:?}", answer.states),
            Answer::Submitted(answer) => if answer.taken {
                "submitted"
            } else {
                "not submitted"
            }
            .into(),
            Answer::Barrier(vote) => format!("last vote {:?}", vote.slot),
            Answer::Garbage(garbage) => format!("garbage [{}]", hashes(&garbage.hashes)),
            Answer::Frozen(frozen) => format!(
                "frozen at slot {}, with {} batches",
                frozen.decided,
                frozen.accepted.len()
            ),
            Answer::Log(answer) => format!("log: {}", log_answer(answer)),
        }
    }

    /// An event of a core, with short names.
    pub(crate) fn event(&self, event: &Event) -> String {
        match event {
            Event::MemberChanged(id, state) => format!("{} is {}", self.node(*id), state.name()),
            Event::Conflict(id) => format!("conflict of {}", blob(*id)),
            Event::Misbehaved(id, kind, _) => {
                format!("{} misbehaves: {}", self.node(*id), kind.name())
            }
            Event::Refuted(incarnation) => format!("it lives, as incarnation {incarnation}"),
            Event::NoHolder(name) => format!("no holder of {}", hash(*name)),
            Event::Delivered(place) => {
                format!("{} is delivered as {}", self.message(place.id), place.index)
            }
            Event::LogJoined(founding) => format!("log of {}", self.node(founding.founder)),
            Event::FloorLost => "that deleted objects may return".into(),
            Event::LogForked(fork) => {
                format!("{} differs in slot {:?}", self.node(fork.node), fork.slot)
            }
            Event::LogsApart(id, founding) => format!(
                "{} belongs to a log of {}",
                self.node(*id),
                self.node(founding.founder)
            ),
            Event::OtherNetwork(other) => format!("{} is of another network", other.address),
            Event::Silent(id) => format!("no heartbeat of {}", self.node(*id)),
            Event::NotTaken(address, why) => format!("{address} refuses it: {why}"),
            Event::ForeignCaller(address) => format!("{address} calls from another network"),
            Event::EntranceSilent(address) => format!("{address} does not answer"),
            Event::RelaysChanged(relays) => {
                format!(
                    "its relays are [{}]",
                    Vec::from_iter(relays.iter().map(|id| self.node(*id))).join(" ")
                )
            }
            Event::Reachability(reachability) => {
                format!("its reachability is {}", reachability.name())
            }
            Event::Expelled => "it was expelled".to_owned(),
            Event::AddressTaken(old, new) => {
                format!("{} answers for {}", self.node(*new), self.node(*old))
            }
        }
    }

    fn message(&self, id: MessageId) -> String {
        let channel = if id.channel == Channel::Causal {
            "causal"
        } else {
            "ordered"
        };
        format!(
            "{channel} message {} of {}",
            id.sequence,
            self.node(id.sender)
        )
    }

    fn entries(&self, entries: &[RecordEntry]) -> String {
        let each: Vec<String> = entries
            .iter()
            .map(|entry| format!("{}={}", blob(entry.id), self.record(&entry.versions)))
            .collect();
        each.join(" ")
    }

    /// The live versions of a record, the winner first.
    pub(crate) fn record(&self, record: &Record) -> String {
        record
            .versions()
            .iter()
            .map(|version| self.version(version))
            .collect::<Vec<_>>()
            .join("|")
    }

    fn version(&self, version: &Version) -> String {
        let content = match &version.content {
            Content::Tombstone => "deleted".into(),
            Content::Payload(payload) => hash(payload.hash),
            Content::DeleteMarker(_) => "marker".into(),
            Content::Bucket(_) => "bucket".into(),
            Content::System(_) => "system".into(),
            Content::Upload(_) => "upload".into(),
        };
        format!("{}({content})", self.version_id(version.id()))
    }

    /// A version, by its writer and the last digits of its stamp that matter to a reader.
    pub(crate) fn version_id(&self, id: VersionId) -> String {
        format!(
            "{}.{}@{}",
            id.stamp.wall().0 % 10_000_000,
            id.stamp.0 & 0xffff,
            self.node(id.writer)
        )
    }

    pub(crate) fn members(&self, members: &[Member]) -> String {
        let each = members.iter().map(|member| {
            format!(
                "{}:{}:{}",
                self.node(member.id),
                member.incarnation,
                member.state.name()
            )
        });
        each.collect::<Vec<_>>().join(" ")
    }
}

/// The first digits of a GUID.
pub(crate) fn blob(blob: BlobId) -> String {
    format!("b{}", first(&blob.to_string(), 4))
}

/// The first digits of a block's hash.
pub(crate) fn hash(hash: ContentHash) -> String {
    format!("p{}", first(&hash.to_string(), 4))
}

/// The pieces that a call is about.
fn pieces(request: &Request) -> String {
    let mut each = Vec::new();
    for piece in request.pieces() {
        let mut text = hash(piece.hash);
        if let Some(shard) = piece.piece.shard() {
            text += &format!(" as {shard}");
        }
        if !piece.has_bytes {
            text += " without bytes";
        }
        each.push(text);
    }
    each.join(", ")
}

fn hashes<'a>(all: impl IntoIterator<Item = &'a ContentHash>) -> String {
    all.into_iter()
        .copied()
        .map(hash)
        .collect::<Vec<_>>()
        .join(" ")
}

fn root(text: &str) -> String {
    let count = text.split_once('.').map_or("", |(_, count)| count);
    format!("{}.{count}", first(text, 6))
}

fn first(text: &str, count: usize) -> String {
    text.chars().take(count).collect()
}

/// What a persist changes of the pins and of the log; `None` if nothing.
pub(crate) fn log_changes(persist: &Persist) -> Option<String> {
    let pins = persist.pins.iter().map(|change| match change {
        PinChange::Add(pin) => format!("pin of {} in period {}", hash(pin.hash), pin.period),
        PinChange::Remove(pinned, _) => format!("end of the pin of {}", hash(*pinned)),
    });
    let log = persist.log.iter().filter_map(|change| match change {
        LogChange::Join(founding) => Some(format!(
            "log {} of timeline {}",
            first(&founding.id.to_string(), 4),
            founding.timeline()
        )),
        LogChange::Accept(slot, accepted) => {
            Some(format!("accept {} of slot {slot}", accepted.ballot.round))
        }
        LogChange::Decide(slot, _, epoch) => {
            Some(format!("slot {slot}, {} voters", epoch.voters.len()))
        }
        LogChange::Skip(slot) => Some(format!("skip to {slot}")),
        LogChange::Cut(slot) => Some(format!("cut to {slot}")),
        LogChange::Lack(slot) => Some(format!("lack to {slot}")),
        LogChange::CaughtUp(slot) => Some(format!("caught up to {slot}")),
        LogChange::Keep(_) | LogChange::Withhold(_) | LogChange::Release | LogChange::Forget(_) => {
            None
        }
        LogChange::Own(_)
        | LogChange::Promise(_)
        | LogChange::Deliver(..)
        | LogChange::Reach(_) => None,
    });
    Some(pins.chain(log).collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
}

/// A question about a log.
fn ask(ask: &Ask) -> String {
    match ask {
        Ask::News(news) => format!(
            "{} messages, {} slots",
            news.report.messages.len(),
            news.slots.len()
        ),
        Ask::Step(step) => match step {
            Step::Start { ballot, slot } => format!("start {} for slot {slot}", ballot.round),
            Step::Update {
                ballot,
                slot,
                batch,
                commit,
            } => {
                let before = if *commit {
                    ", commit of the one before"
                } else {
                    ""
                };
                format!(
                    "update {} of slot {slot} with {}{before}",
                    ballot.round,
                    batch.entries.len()
                )
            }
            Step::Commit { ballot, slot } => format!("commit {} of slot {slot}", ballot.round),
            Step::Rollback { ballot } => format!("rollback {}", ballot.round),
        },
        Ask::HandOver(messages) => format!("{} messages handed over", messages.len()),
        Ask::Versions(known) => format!("versions beyond slot {}", known.slot),
        Ask::UpdateMe(update) => {
            format!("update me beyond slot {} from {}", update.slot, update.from)
        }
        Ask::Promote(slot) => format!("a vote, being at slot {slot}"),
        Ask::Seal(epoch) => format!("seal epoch {epoch}"),
        Ask::Link(link) => format!("compare slot {}", link.slot),
    }
}

fn log_answer(answer: &LogAnswer) -> String {
    match answer {
        LogAnswer::Report(report) => format!("told {} messages", report.messages.len()),
        LogAnswer::Vote(vote) | LogAnswer::VoteAtReserve(vote) => match vote {
            Vote::Confirm { ballot, .. } => format!("confirm {}", ballot.round),
            Vote::Received { ballot, slot } => format!("received {} of slot {slot}", ballot.round),
            Vote::Refused { promised } => format!("refused for {}", promised.round),
            Vote::Ahead { decided } => format!("ahead, at slot {decided}"),
            Vote::Behind => "behind".into(),
            Vote::Taken => "taken".into(),
        },
        LogAnswer::Taken(_) => "taken".into(),
        LogAnswer::Versions(known) => {
            format!("slot {}, {} senders", known.slot, known.senders.len())
        }
        LogAnswer::Update(update) => format!("{} pieces", update.items.len()),
        LogAnswer::Holdings(holdings) => {
            format!("holds slot {} in epoch {}", holdings.slot, holdings.epoch)
        }
        LogAnswer::Busy => "busy".into(),
        LogAnswer::Link(link) => link.map_or_else(
            || "lacks that slot".into(),
            |link| format!("has slot {}", link.slot),
        ),
        LogAnswer::Elsewhere(_) => "belongs elsewhere".into(),
    }
}
