//! Inspects protocol messages for the simulator: computes their size, checks their JSON round trip,
//! and extracts the parts that the checker needs.

use std::io;

use gossip_cdn_protocol::wire::{Ack, Answer, Envelope, MAX_BODY, RecordEntry, Request};
use gossip_cdn_protocol::{Member, Record};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The head of a request without its path, in bytes: `POST`, `content-length` of three digits,
/// `host` of fifteen characters, `content-type` and `date`. Measured at a socket that the real node
/// called.
pub(crate) const REQUEST_HEAD: u64 = 131;
/// The path of a call between nodes before its kind: `/gossip/`.
pub(crate) const PATH: u64 = 8;
/// The head of an answer, in bytes: status line, `content-length` of three digits, `content-type`,
/// `date`. Measured likewise.
pub(crate) const ANSWER_HEAD: u64 = 109;

/// Whether a request survives the wire: its JSON is within its bound and reads back unchanged.
pub(crate) fn request_survives(request: &Envelope<Request>) -> bool {
    match &request.body {
        Request::Exchange(body) => survives(request, body),
        Request::Cells(body) => survives(request, body),
        Request::Partitions(body) => survives(request, body),
        Request::Sketches(body) => survives(request, body),
        Request::Items(body) => survives(request, body),
        Request::Records(body) => survives(request, body),
        Request::Members(body) => survives(request, body),
        Request::Rumors(body) => survives(request, body),
        Request::Acks(body) => survives(request, body),
        Request::Grants(body) => survives(request, body),
        Request::Show(body) => survives(request, body),
        Request::Keeps(body) => survives(request, body),
        Request::Handoff(body) => survives(request, body),
        Request::Layout(body) => survives(request, body),
        Request::Holds(body) => survives(request, body),
        Request::Probe(body) | Request::Callback(body) => survives(request, body),
        Request::Snapshot(body) => survives(request, body),
        Request::Log(body) => survives(request, body),
        Request::Push(body) => survives(request, body),
        Request::Pin(body) => survives(request, body),
        Request::Submit(body) => survives(request, body),
        Request::Barrier(body) => survives(request, body),
        Request::Garbage(body) => survives(request, body),
        Request::Freeze(body) => survives(request, body),
    }
}

/// Whether an answer survives the wire.
pub(crate) fn answer_survives(answer: &Envelope<Answer>) -> bool {
    match &answer.body {
        Answer::Exchange(body) => survives(answer, body),
        Answer::Cells(body) => survives(answer, body),
        Answer::Partitions(body) => survives(answer, body),
        Answer::Sketches(body) => survives(answer, body),
        Answer::Items(body) => survives(answer, body),
        Answer::Records(body) => survives(answer, body),
        Answer::Members(body) => survives(answer, body),
        Answer::Taken(body) => survives(answer, body),
        Answer::Grants(body) => survives(answer, body),
        Answer::Keeps(body) => survives(answer, body),
        Answer::Layout(body) => survives(answer, body),
        Answer::Holds(body) => survives(answer, body),
        Answer::Probe(body) => survives(answer, body),
        Answer::Snapshot(body) => survives(answer, body),
        Answer::Log(body) => survives(answer, body),
        Answer::Pin(body) => survives(answer, body),
        Answer::Submitted(body) => survives(answer, body),
        Answer::Barrier(body) => survives(answer, body),
        Answer::Garbage(body) => survives(answer, body),
        Answer::Frozen(body) => survives(answer, body),
    }
}

fn survives<A, T: Clone + PartialEq + Serialize + DeserializeOwned>(
    envelope: &Envelope<A>,
    body: &T,
) -> bool {
    let Envelope {
        version,
        cluster,
        network,
        sender,
        incarnation,
        body: _,
    } = envelope;
    let version = *version;
    let sender = *sender;
    let incarnation = *incarnation;
    let sent = Envelope {
        version,
        cluster: cluster.clone(),
        network: *network,
        sender,
        incarnation,
        body: body.clone(),
    };
    let Ok(json) = serde_json::to_vec(&sent) else {
        return false;
    };
    json.len() <= MAX_BODY
        && serde_json::from_slice::<Envelope<T>>(&json).is_ok_and(|read| read == sent)
}

/// The parts of a message that the checker looks at, and that a planted bug may change.
#[derive(Debug, Default)]
pub(crate) struct Said<'a> {
    pub(crate) entries: Option<&'a mut Vec<RecordEntry>>,
    pub(crate) members: Option<&'a mut Vec<Member>>,
    pub(crate) acks: Vec<Ack>,
}

impl Said<'_> {
    pub(crate) fn entries(&self) -> &[RecordEntry] {
        self.entries
            .as_ref()
            .map_or(&[], |entries| entries.as_slice())
    }

    pub(crate) fn members(&self) -> &[Member] {
        self.members
            .as_ref()
            .map_or(&[], |members| members.as_slice())
    }

    /// Drops the siblings.
    pub(crate) fn winners_only(&mut self) {
        for entry in self
            .entries
            .iter_mut()
            .flat_map(|entries| entries.iter_mut())
        {
            entry.versions = Record::from(
                entry
                    .versions
                    .winner()
                    .cloned()
                    .into_iter()
                    .collect::<Vec<_>>(),
            );
        }
    }
}

/// The parts of a request.
pub(crate) fn said_in_request(request: &mut Request) -> Said<'_> {
    match request {
        Request::Records(records) => Said {
            entries: Some(&mut records.give),
            ..Said::default()
        },
        Request::Rumors(rumors) => Said {
            entries: Some(&mut rumors.records),
            members: Some(&mut rumors.members),
            ..Said::default()
        },
        Request::Show(show) => Said {
            entries: Some(&mut show.records),
            ..Said::default()
        },
        Request::Members(list) => Said {
            members: Some(&mut list.members),
            ..Said::default()
        },
        Request::Acks(acks) => Said {
            acks: acks.acks.clone(),
            ..Said::default()
        },
        Request::Exchange(_)
        | Request::Cells(_)
        | Request::Partitions(_)
        | Request::Sketches(_)
        | Request::Items(_)
        | Request::Snapshot(_)
        | Request::Keeps(_)
        | Request::Handoff(_)
        | Request::Layout(_)
        | Request::Holds(_)
        | Request::Grants(_)
        | Request::Probe(_)
        | Request::Callback(_)
        | Request::Push(_)
        | Request::Pin(_)
        | Request::Submit(_)
        | Request::Barrier(_)
        | Request::Garbage(_)
        | Request::Freeze(_)
        | Request::Log(_) => Said::default(),
    }
}

/// The parts of an answer.
pub(crate) fn said_in_answer(answer: &mut Answer) -> Said<'_> {
    match answer {
        Answer::Records(records) => Said {
            entries: Some(&mut records.give),
            ..Said::default()
        },
        Answer::Snapshot(page) => Said {
            entries: Some(&mut page.give),
            ..Said::default()
        },
        Answer::Members(list) => Said {
            members: Some(&mut list.members),
            ..Said::default()
        },
        Answer::Exchange(_)
        | Answer::Cells(_)
        | Answer::Partitions(_)
        | Answer::Sketches(_)
        | Answer::Items(_)
        | Answer::Taken(_)
        | Answer::Keeps(_)
        | Answer::Layout(_)
        | Answer::Holds(_)
        | Answer::Grants(_)
        | Answer::Probe(_)
        | Answer::Pin(_)
        | Answer::Submitted(_)
        | Answer::Barrier(_)
        | Answer::Garbage(_)
        | Answer::Frozen(_)
        | Answer::Log(_) => Said::default(),
    }
}

/// The size of a message as JSON, in bytes.
pub(crate) fn weight(message: &impl Serialize) -> u64 {
    struct Counter(u64);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    let written = serde_json::to_writer(&mut counter, message);
    debug_assert!(written.is_ok(), "counting cannot fail");
    counter.0
}
