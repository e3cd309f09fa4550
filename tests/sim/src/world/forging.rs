//! Simulates Byzantine attacks by the hostile guest, a malicious owner of nodes in a closed
//! network.
//!
//! 1. The guest's hosts send false information ([`super::lying`]), mutate their messages at random
//!    ([`crate::hostile`]), send corrupt blocks, and ignore requests.
//! 2. The guest has one extra node, the **adversary**, which does not run the protocol. It can read
//!    its victim's state, and sends anything that the guest's keys can sign: membership claims,
//!    suspicions, versions, acks, ordered writes and consensus messages.
//! 3. The adversary also writes valid versions of blobs that the guest is allowed to write
//!    (**wild** blobs). It equivocates, sending each victim different versions with the same ids.
//!    The checker does not track these blobs, but the honest hosts must still converge on them.

use gossip_cdn_protocol::log::causal::CausalReport;
use gossip_cdn_protocol::log::message::{Body, Channel, Frontier, Message, MessageId};
use gossip_cdn_protocol::log::ordered::{self, Ballot, Batch, Step};
use gossip_cdn_protocol::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use gossip_cdn_protocol::log::rpc::{Ask, Known, LogCall, News};
use gossip_cdn_protocol::model::admission::{Credentials, Enrolment, OwnerKey, Scope};
use gossip_cdn_protocol::model::condition::{Change, Condition};
use gossip_cdn_protocol::model::layout::code::{Code, Piece};
use gossip_cdn_protocol::model::member::Suspicion;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::record::floors::Floor;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::wire::{
    Ack, Acks, Envelope, MembersRequest, RecordEntry, Request, Rumors, VERSION,
};
use gossip_cdn_protocol::wire::{
    Freeze, PinRequest, PushedPiece, Submission, WantedPin, WriteRequest,
};
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, Member, MemberState, NodeId, Payload, Record, Stamp, VectorClock,
    Version, WallTime,
};
use rand::RngExt;
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde::Serialize;
use uuid::Uuid;

use super::owners::HOSTILE;
use super::perform::pushes::{Cargo, Incoming};
use super::{CLUSTER, Event, SECOND, World};
use crate::checker::WILD;
use crate::client::{ClientRequest, STRONG, size_of};
use crate::faults::FaultKind;
use crate::hostile::Liar;

/// The address that the guest forges for other nodes. The adversary claims it too, but never
/// answers there.
pub(super) const FORGED_ADDRESS: &str = "http://forged:7700";
/// Milliseconds.
const YEAR: u64 = 365 * 86_400_000;

/// The keys of the hostile guest.
#[derive(Debug)]
pub(super) struct Forger {
    pub(super) adversary: Member,
    credentials: Credentials,
    key: OwnerKey,
    liar: Liar,
}

/// A new node that has that owner's key.
fn node_of(owner: &OwnerKey, rng: &mut ChaCha8Rng) -> (Member, Credentials) {
    let secret = SecretKey::from(rng.random::<[u8; 32]>());
    let key = secret.public();
    let address = FORGED_ADDRESS.to_owned();
    let credentials = Credentials {
        node: Enrolment::Found(owner.clone())
            .node_credentials(&secret)
            .expect("the key names its network"),
        key: secret,
        name: None,
    };
    let claim = Member {
        id: NodeId::from_public_key(&key.0),
        address,
        incarnation: 1,
        state: MemberState::Alive,
        key,
        proof: None,
    };
    (credentials.sign_claim(claim), credentials)
}

impl Forger {
    pub(super) fn new(key: OwnerKey, rng: &mut ChaCha8Rng) -> Self {
        let (adversary, credentials) = node_of(&key, rng);
        Self {
            adversary,
            credentials,
            key,
            liar: Liar::default(),
        }
    }

    /// A false claim about an honest member, or one about a node or a right that does not exist.
    fn claim(&self, real: Member, rng: &mut ChaCha8Rng) -> Member {
        let later = real.incarnation + rng.random_range(1..1000);
        match rng.random_range(0..9) {
            0 => Member {
                address: FORGED_ADDRESS.to_owned(),
                ..real
            },
            1 => Member {
                incarnation: later,
                ..real
            },
            2 => Member {
                state: MemberState::Dead,
                ..real
            },
            3 => Member {
                state: MemberState::Forgotten,
                ..real
            },
            4 => self.credentials.sign_claim(Member {
                incarnation: later,
                ..real
            }),
            5 => real.expelled(self.key.expel(
                &real,
                if rng.random() {
                    Scope::Node
                } else {
                    Scope::Owner
                },
            )),
            6 => {
                node_of(
                    &OwnerKey::of_founder(
                        rng.random(),
                        gossip_cdn_protocol::model::fixture::NETWORK,
                    ),
                    rng,
                )
                .0
            }
            7 => Member {
                proof: real.proof,
                ..node_of(&self.key, rng).0
            },
            _ => {
                let mut promoted = self.credentials.clone();
                if let Some(charter) = &mut promoted.node.admission.charter {
                    charter.guest.id = OwnerId::FOUNDER;
                }
                promoted.sign_claim(Member {
                    incarnation: later,
                    ..self.adversary.clone()
                })
            }
        }
    }

    /// A version in the name of `writer` that covers `clock`, signed by the adversary. It is a
    /// tombstone, or refers to bytes that a client may upload, with a false size.
    fn version(
        &self,
        blob: BlobId,
        writer: NodeId,
        stamp: Stamp,
        mut clock: VectorClock,
        rng: &mut ChaCha8Rng,
    ) -> Version {
        let stamp = stamp.max(Stamp(clock.greatest().0 + 1));
        clock.include(writer, stamp);
        let seed = rng.random_range(0..150);
        let content = match ClientRequest::put(None, seed, size_of(seed)).write.change {
            Change::Put(payload) if rng.random() => Content::Payload(Payload {
                size: rng.random_range(0..100),
                ..payload
            }),
            Change::Put(_)
            | Change::Configure(_)
            | Change::Begin(_)
            | Change::System(_)
            | Change::Delete
            | Change::Restore(_)
            | Change::Edit(_) => Content::Tombstone,
        };
        let mut version = Version::new(stamp, writer, content, clock);
        self.credentials.sign_version(blob, &mut version);
        version
    }
}

impl World {
    /// Whether the first host attacks the second one.
    pub(super) fn attacks(&self, from: usize, to: usize) -> bool {
        self.hosts[from].is_hostile() && !self.hosts[to].is_hostile()
    }

    /// Now and then changes a message at random, so that `read` can still read it.
    pub(super) fn garble<T: Serialize>(
        &mut self,
        message: &mut Envelope<T>,
        read: impl Fn(&[u8]) -> Option<Envelope<T>>,
    ) {
        let Some(forger) = self.forger.as_mut().filter(|_| self.rng.random_ratio(1, 4)) else {
            return;
        };
        let Ok(mut json) = serde_json::to_value(&*message) else {
            return;
        };
        forger.liar.change(&mut json["b"], &mut self.rng);
        if let Some(garbled) = read(json.to_string().as_bytes()) {
            *message = garbled;
            self.acted(FaultKind::Liar);
        }
    }

    /// The adversary sends a forgery to an honest host, and schedules the next.
    pub(super) fn forge(&mut self) {
        let next = self.now + self.rng.random_range(0..SECOND / 2);
        self.at(next, Event::Forge);
        let running: Vec<usize> = self
            .honest()
            .filter(|host| host.core.is_some())
            .map(|host| host.number)
            .collect();
        let Some(&victim) = running.choose(&mut self.rng) else {
            return;
        };
        let request = match self.rng.random_range(0..9) {
            0 | 1 => self.forge_claim(victim),
            2 | 3 => self.forge_version(victim),
            4 if !self.healing => self.forge_wild(victim, 1),
            5 if !self.healing => self.forge_ordered(victim),
            6 | 7 if !self.healing && self.settings.strong => self.forge_ordered(victim),
            _ => self.forge_log(victim),
        };
        if let Some(request) = request {
            self.send_as_adversary(victim, request);
        }
    }

    /// The adversary gives a host so many concurrent versions of one wild blob.
    pub fn fork_at(&mut self, victim: usize, count: usize) {
        if let Some(request) = self.forge_wild(victim, count) {
            self.send_as_adversary(victim, request);
        }
    }

    /// The adversary sends a request, after its claim if the host does not know it.
    pub fn send_as_adversary(&mut self, victim: usize, request: Request) {
        let Some(adversary) = self.forger.as_ref().map(|forger| forger.adversary.clone()) else {
            return;
        };
        if self.hosts[victim]
            .core
            .as_ref()
            .is_some_and(|core| !core.admits(adversary.id))
        {
            self.send_as(
                adversary.id,
                victim,
                Request::Members(MembersRequest {
                    members: vec![adversary.clone()],
                    full: false,
                }),
            );
        }
        self.send_as(adversary.id, victim, request);
    }

    /// All nodes of the guest say at once that they have what a host has asked one of them to keep.
    pub(super) fn forge_acks(&mut self, victim: usize, acks: &[Ack]) {
        let request = Request::Acks(Acks {
            acks: acks.to_vec(),
        });
        let keys: Vec<NodeId> = self
            .hosts
            .iter()
            .filter(|host| host.is_hostile())
            .map(|host| host.key_id)
            .collect();
        keys.into_iter()
            .for_each(|key| self.send_as(key, victim, request.clone()));
        self.send_as_adversary(victim, request);
    }

    fn send_as(&mut self, sender: NodeId, to: usize, body: Request) {
        self.acted(FaultKind::Liar);
        let request = Envelope {
            version: VERSION,
            cluster: CLUSTER.into(),
            network: None,
            sender,
            incarnation: 1,
            body,
        };
        let incoming = Incoming {
            back: None,
            cargo: Cargo::forged(&request.body),
            request,
            bytes: 0,
        };
        self.at(self.now, Event::Request(to, incoming));
    }

    fn honest_member(&mut self, victim: usize) -> Option<Member> {
        self.members(victim)
            .into_iter()
            .map(|view| view.member)
            .filter(|member| member.owner() != HOSTILE)
            .choose(&mut self.rng)
    }

    /// A false claim, or suspicions in the names of all hosts.
    fn forge_claim(&mut self, victim: usize) -> Option<Request> {
        let real = self.honest_member(victim)?;
        Some(Request::Rumors(if self.rng.random_ratio(1, 4) {
            let id = real.id;
            let incarnation = real.incarnation + self.rng.random_range(0..2) * 1000;
            Rumors {
                suspicions: self
                    .hosts
                    .iter()
                    .map(|by| Suspicion {
                        id,
                        incarnation,
                        by: by.id,
                    })
                    .collect(),
                ..Rumors::default()
            }
        } else {
            Rumors {
                members: vec![self.forger.as_ref()?.claim(real, &mut self.rng)],
                ..Rumors::default()
            }
        }))
    }

    /// A version of an honest owner's blob, or of a GUID that the founder may use later.
    fn forge_version(&mut self, victim: usize) -> Option<Request> {
        let unused = BlobId::random(OwnerId::FOUNDER, self.rng.random());
        let blob = self.client.choose(&mut self.rng).unwrap_or(unused);
        let held = self.pending(victim, blob);
        let honest = self.honest_member(victim)?.id;
        let stamp = self.any_stamp(victim);
        let forger = self.forger.as_ref()?;
        let (id, version) = match (self.rng.random_range(0..4), held.winner().cloned()) {
            (0, Some(real)) => (unused, real),
            (1, Some(real)) => {
                let forged = forger.version(blob, real.writer, stamp, real.clock, &mut self.rng);
                (
                    blob,
                    Version {
                        leader: real.leader,
                        signature: real.signature,
                        ..forged
                    },
                )
            }
            (2, _) => (
                blob,
                forger.version(blob, honest, stamp, held.join(), &mut self.rng),
            ),
            _ => (
                blob,
                forger.version(blob, forger.adversary.id, stamp, held.join(), &mut self.rng),
            ),
        };
        Some(rumor(id, vec![version]))
    }

    /// Versions of a wild blob. Their clocks name writes that neither the victim nor any other node
    /// has made.
    fn forge_wild(&mut self, victim: usize, count: usize) -> Option<Request> {
        let mut bytes = [0; 16];
        let is_single = count == 1;
        bytes[..4].copy_from_slice(&WILD);
        let blob = if is_single && self.rng.random() {
            BlobId(Uuid::from_bytes(bytes))
        } else {
            BlobId::random(HOSTILE, bytes)
        };
        let stamp = if is_single {
            self.any_stamp(victim)
        } else {
            Stamp(2)
        };
        let forger = self.forger.as_ref()?;
        let fork = |_| {
            let seen = if is_single {
                self.hosts[victim].id
            } else {
                NodeId(Uuid::from_u128(self.rng.random()))
            };
            forger.version(
                blob,
                forger.adversary.id,
                stamp,
                VectorClock::from_iter([(seen, Stamp(1))]),
                &mut self.rng,
            )
        };
        Some(rumor(blob, (0..count).map(fork).collect()))
    }

    /// An ordered write of an honest owner's blob or of a wild one, which names the adversary or an
    /// honest node as its leader: as a request, a pin, a rumor or a decided slot. Or a call
    /// that stops the victim from voting.
    fn forge_ordered(&mut self, victim: usize) -> Option<Request> {
        let wild = BlobId::random(HOSTILE, std::array::from_fn(|n| WILD[n % WILD.len()]));
        let honest = if self.settings.strong {
            STRONG[0].keys.choose(&mut self.rng).copied()
        } else {
            self.client.choose(&mut self.rng)
        };
        let blob = honest
            .filter(|_| self.rng.random_ratio(3, 4))
            .unwrap_or(wild);
        let held = self.pending(victim, blob);
        let writer = self.honest_member(victim)?.id;
        let stamp = self.any_stamp(victim);
        let forger = self.forger.as_ref()?;
        let log_id = self.log_writer_id(victim)?;
        let replica = self.hosts[victim].core.as_ref()?.log();
        let log = replica.founding()?.id;
        let period = replica.tail().period();
        let adversary = forger.adversary.id;
        let mut version = forger.version(blob, log_id, stamp, held.join(), &mut self.rng);
        if let (Content::Payload(forged), Some(real)) =
            (&mut version.content, held.payloads().next())
        {
            forged.kind.clone_from(&real.kind);
        }
        forger.credentials.sign_version(blob, &mut version);
        let real_leader = held.winner().and_then(|winner| winner.leader);
        let leaders = [
            Some(adversary),
            Some(adversary),
            Some(adversary),
            Some(writer),
            real_leader,
        ];
        version.leader = *leaders.choose(&mut self.rng)?;
        let id = RequestId {
            blob,
            name: Uuid::from_u128(self.rng.random()),
        };
        Some(match self.rng.random_range(0..8) {
            0 | 1 => rumor(blob, vec![version]),
            2 => {
                let outcome = Outcome {
                    request: id,
                    requester: writer,
                    verdict: Verdict::Written {
                        version: Box::new(version),
                        replaced: true,
                    },
                };
                let floor = self
                    .rng
                    .random_ratio(1, 4)
                    .then_some(Floor { log: log_id, stamp });
                let list = if floor.is_some() {
                    vec![]
                } else {
                    vec![outcome]
                };
                let batch = Batch::of(vec![ordered::Entry::Outcomes(Outcomes {
                    period,
                    list,
                    floor,
                })]);
                let news = News {
                    slots: [(replica.decided() + 1, batch)].into(),
                    ..News::default()
                };
                Request::Log(Box::new(LogCall {
                    log,
                    ask: Ask::News(news),
                }))
            }
            3 => Request::Pin(PinRequest {
                log,
                pins: vec![WantedPin {
                    request: id,
                    period,
                    piece: self.forge_piece(version.content.payload()?.hash)?,
                }],
            }),
            4 => Request::Freeze(Freeze {
                ancestor: Some(log),
                timeline: 0,
                is_over: false,
            }),
            _ => {
                let requester = if self.rng.random() { writer } else { adversary };
                submission(log, period, id, requester, version)
            }
        })
    }

    /// A piece of the block with that hash, with invented bytes or without any. No receiver can
    /// tell that an invented shard is wrong.
    fn forge_piece(&mut self, hash: ContentHash) -> Option<PushedPiece> {
        let shard = Code::new(2, 1)?.shards().next()?;
        Some(PushedPiece {
            hash,
            size: *[1, 300_000].choose(&mut self.rng)?,
            piece: *[Piece::Whole, Piece::Shard(shard)].choose(&mut self.rng)?,
            has_bytes: self.rng.random(),
        })
    }

    /// A stamp from 0 to the year 9999. One of them is the last that the victim's clock allows.
    fn any_stamp(&mut self, victim: usize) -> Stamp {
        let ahead = |millis| Stamp::at(WallTime(self.hosts[victim].now(self.now).wall.0 + millis));
        [
            Stamp(0),
            Stamp(0),
            ahead(0),
            ahead(500_000),
            ahead(20 * YEAR),
            ahead(100 * YEAR),
            Stamp(Stamp::END.0 - 1),
        ][self.rng.random_range(0..7_usize)]
    }

    /// Slots, epochs, ballots and messages of others; or a message of its own, under a name that it
    /// uses elsewhere too.
    fn forge_log(&mut self, victim: usize) -> Option<Request> {
        let honest = self.honest_member(victim)?.id;
        let adversary = self.forger.as_ref()?.adversary.id;
        let log = self.hosts[victim].core.as_ref()?.log();
        let message = |sender, channel, body| {
            let id = (1..)
                .map(|sequence| MessageId {
                    sender,
                    channel,
                    sequence,
                })
                .find(|id| !log.is_delivered(*id))?;
            Some(Message {
                id,
                frontier: Frontier::default(),
                media_type: "a".into(),
                body,
                sent: WallTime(1),
            })
        };
        let forged = |channel| message(honest, channel, Body::Text("forged".into()));
        let number = 1 << self.rng.random_range(0..64);
        let slot = log.decided() + 1;
        let epoch = log.epoch();
        let ballot = Ballot {
            round: number,
            node: honest,
        };
        let batch = Batch::of(vec![
            ordered::Entry::Message(forged(Channel::Ordered)?),
            ordered::Entry::Epoch(epoch.with(adversary)),
        ]);
        let ask = match self.rng.random_range(0..9) {
            0 => Ask::News(News {
                slots: [(slot, batch)].into(),
                ..News::default()
            }),
            1 => {
                let message = forged(Channel::Causal)?;
                let report = CausalReport {
                    epoch: epoch.number,
                    delivered: vec![message.id],
                    messages: vec![message],
                    ..CausalReport::default()
                };
                Ask::News(News {
                    report,
                    ..News::default()
                })
            }
            2 => Ask::Step(Step::Start { ballot, slot }),
            3 => Ask::Step(Step::Update {
                ballot,
                slot,
                batch,
                commit: true,
            }),
            4 => Ask::Promote(number),
            5 => Ask::Versions(Known {
                slot: number,
                senders: [(honest, number)].into(),
                ..Known::default()
            }),
            6 | 7 if !self.healing => Ask::HandOver(vec![message(
                adversary,
                Channel::Ordered,
                self.chronicle.body(victim, adversary),
            )?]),
            _ => Ask::HandOver(vec![forged(Channel::Ordered)?]),
        };
        Some(Request::Log(Box::new(LogCall {
            log: log.founding()?.id,
            ask,
        })))
    }
}

/// A request to order a write of the content of `version`, whose requester has seen that version.
fn submission(
    log: Uuid,
    period: u64,
    id: RequestId,
    requester: NodeId,
    version: Version,
) -> Request {
    let seen = vec![RecordEntry {
        id: id.blob,
        versions: vec![version.clone()].into(),
    }];
    let request = WriteRequest {
        cause: None,
        writer: None,
        edit: None,
        sources: vec![],
        id,
        requester,
        period,
        content: version.content,
        condition: Condition::default(),
        bucket: None,
        seen,
    };
    Request::Submit(Submission {
        log,
        requests: vec![request],
        slot: None,
    })
}

fn rumor(id: BlobId, versions: Vec<Version>) -> Request {
    Request::Rumors(Rumors {
        records: vec![RecordEntry {
            id,
            versions: Record::from(versions),
        }],
        ..Rumors::default()
    })
}
