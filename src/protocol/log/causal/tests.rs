//! Tests the five guarantees of causal broadcast in isolation, under random network and disk
//! faults.

use proptest::prelude::*;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::log::message::Channel;
use crate::model::fixture::node;

fn id(place: usize) -> NodeId {
    node(u8::try_from(place).expect("few"))
}

#[derive(Debug, Default)]
struct Place {
    machine: Option<Causal>,
    disk: CausalMemory,
    history: Vec<Message>,
    /// What is on its way to the disk: messages to store and deliveries.
    unsynced: VecDeque<CausalEffect>,
    accepted: BTreeSet<MessageId>,
}

struct Net {
    rng: ChaCha8Rng,
    now: Instant,
    places: Vec<Place>,
    parcels: Vec<(usize, usize, CausalReport)>,
    loses: u32,
    epoch: Epoch,
}

impl Net {
    fn new(seed: u64, voters: usize, learners: usize) -> Self {
        let mut net = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: Instant(0),
            places: (0..voters + learners).map(|_| Place::default()).collect(),
            parcels: vec![],
            loses: 0,
            epoch: Epoch {
                number: 1,
                voters: (0..voters).map(id).collect(),
            },
        };
        (0..voters + learners).for_each(|place| net.start(place));
        net
    }

    fn start(&mut self, place: usize) {
        self.places[place].machine = Some(Causal::new(
            id(place),
            self.epoch.clone(),
            self.places[place].disk.clone(),
            self.now,
        ));
    }

    fn crash(&mut self, place: usize) {
        let kept = self.rng.random_range(0..=self.places[place].unsynced.len());
        (0..kept).for_each(|_| self.sync(place, false));
        self.places[place].machine = None;
        self.places[place].unsynced.clear();
    }

    fn say(&mut self, place: usize) {
        let now = self.now;
        self.with(place, |machine, out| {
            machine
                .on_local(
                    "text/plain".into(),
                    Body::of(b"hello".to_vec()),
                    WallTime(0),
                    now,
                    out,
                )
                .expect("there is room");
        });
    }

    fn with(&mut self, place: usize, act: impl FnOnce(&mut Causal, &mut Vec<CausalEffect>)) {
        let mut out = Vec::new();
        let Some(machine) = self.places[place].machine.as_mut() else {
            return;
        };
        act(machine, &mut out);
        machine.check();
        for effect in out {
            match effect {
                CausalEffect::Store(_) | CausalEffect::Deliver(_) => {
                    self.places[place].unsynced.push_back(effect)
                }
                CausalEffect::Accepted(id) => assert!(self.places[place].accepted.insert(id)),
                CausalEffect::Send(Recipients::Node(to), report) => {
                    let to = (0..self.places.len())
                        .find(|other| id(*other) == to)
                        .expect("one of them");
                    self.parcels.push((place, to, report));
                }
                CausalEffect::Send(
                    Recipients::Learners | Recipients::Rumor | Recipients::RandomPeers,
                    report,
                ) => {
                    let to = self.rng.random_range(0..self.places.len());
                    self.parcels.push((place, to, report));
                }
            }
        }
    }

    fn sync(&mut self, place: usize, report: bool) {
        let here = &mut self.places[place];
        match here.unsynced.pop_front() {
            Some(CausalEffect::Store(message)) => {
                if message.id.sender == id(place) {
                    here.disk.newest = BTreeSet::from([message.id]);
                }
                here.disk.pending.push(message);
            }
            Some(CausalEffect::Deliver(message)) => {
                here.disk.pending.retain(|pending| pending.id != message.id);
                let last = here.disk.delivered.entry(message.id.sender).or_default();
                assert_eq!(message.id.sequence, *last + 1, "no duplication, no gap");
                *last += 1;
                here.disk.newest.retain(|id| {
                    id.sender != message.id.sender && !message.frontier.newest.contains(id)
                });
                here.disk.newest.insert(message.id);
                here.history.push(message);
            }
            Some(effect) => panic!("{effect:?}"),
            None => return,
        }
        if report {
            self.with(place, Causal::on_persisted);
        }
    }

    fn step(&mut self) {
        let place = self.rng.random_range(0..self.places.len());
        match self.rng.random_range(0..10) {
            0..5 if !self.parcels.is_empty() => {
                let parcel = self.rng.random_range(0..self.parcels.len());
                let (from, to, report) = self.parcels.swap_remove(parcel);
                if !self.rng.random_ratio(self.loses, 100) {
                    let now = self.now;
                    self.with(to, |machine, out| {
                        machine.on_report(now, id(from), report, out)
                    });
                }
            }
            5..9 => self.sync(place, true),
            _ => {
                self.now = self.now + Duration::from_millis(self.rng.random_range(1..400));
                let now = self.now;
                self.with(place, |machine, out| machine.on_deadline(now, out));
            }
        }
    }

    /// Two nodes compare what they have delivered, as exchanges do.
    fn meet(&mut self) {
        let here = self.rng.random_range(0..self.places.len());
        let there = self.rng.random_range(0..self.places.len());
        let Some(known) = self.places[here]
            .machine
            .as_ref()
            .map(|machine| machine.delivered().clone())
        else {
            return;
        };
        let lacks = |message: &&Message| {
            known
                .get(&message.id.sender)
                .is_none_or(|last| message.id.sequence > *last)
        };
        let messages = self.places[there]
            .history
            .iter()
            .filter(lacks)
            .cloned()
            .collect::<Vec<_>>();
        self.with(here, |machine, out| {
            messages
                .into_iter()
                .for_each(|message| _ = machine.on_fetched(message, out))
        });
    }

    /// Checks causal order in every history, and that a majority holds every delivered message.
    fn check(&self) {
        for place in &self.places {
            let mut seen = BTreeSet::new();
            for message in &place.history {
                assert!(
                    message
                        .frontier
                        .newest
                        .iter()
                        .all(|before| seen.contains(before)),
                    "causal order"
                );
                assert!(seen.insert(message.id), "no duplication");
            }
            for message in &place.history {
                let on_disk = |other: &&Place| {
                    other.history.contains(message) || other.disk.pending.contains(message)
                };
                let holders = (0..self.places.len())
                    .filter(|other| on_disk(&&self.places[*other]))
                    .map(id)
                    .collect();
                assert!(
                    self.epoch.is_majority(&holders),
                    "what is delivered is on the disks of a majority"
                );
            }
        }
    }
}

fn run(seed: u64, voters: usize, learners: usize) {
    let mut net = Net::new(seed, voters, learners);
    let count = voters + learners;
    net.loses = 20;
    for round in 0..4000 {
        if round % 100 == 0 {
            let place = net.rng.random_range(0..count);
            net.say(place);
        }
        if round % 150 == 0 {
            let place = net.rng.random_range(0..count);
            if net.places[place].machine.is_some() {
                net.crash(place)
            } else {
                net.start(place)
            }
        }
        net.step();
        if round % 50 == 0 {
            net.check();
        }
    }
    net.loses = 0;
    let down: Vec<usize> = (0..count)
        .filter(|place| net.places[*place].machine.is_none())
        .collect();
    down.into_iter().for_each(|place| net.start(place));
    let accepted: BTreeSet<MessageId> = net
        .places
        .iter()
        .flat_map(|place| place.accepted.clone())
        .collect();
    let sealed = |net: &Net| {
        (0..count).all(|place| {
            accepted.iter().all(|id| {
                net.places[place]
                    .history
                    .iter()
                    .any(|message| message.id == *id)
            })
        })
    };
    let mut rounds = 0;
    while !sealed(&net) && rounds < 60_000 {
        net.step();
        rounds += 1;
        if rounds % 200 == 0 {
            net.meet();
        }
    }
    net.check();
    assert!(
        sealed(&net),
        "seed {seed}: what was accepted is delivered by every node"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_properties_hold_whatever_is_lost_and_whoever_crashes(seed in any::<u64>(), voters in 1..=5_usize, learners in 0..=2_usize) {
        run(seed, voters, learners);
    }
}

#[test]
fn a_minority_delivers_nothing_and_says_nothing_when_all_is_delivered() {
    let mut net = Net::new(1, 3, 0);
    net.crash(1);
    net.crash(2);
    net.say(0);
    (0..3000).for_each(|_| net.step());
    assert!(net.places[0].history.is_empty() && net.places[0].accepted.len() == 1);
    net.start(1);
    net.start(2);
    (0..6000).for_each(|_| net.step());
    assert!(net.places.iter().all(|place| place.history.len() == 1));
    assert!(net.parcels.is_empty(), "quiet: {:?}", net.parcels);
    assert!(net.places.iter().all(|place| {
        place
            .machine
            .as_ref()
            .is_some_and(|machine| machine.deadline().is_none())
    }));
}

#[test]
fn a_learners_disk_does_not_count() {
    let mut net = Net::new(1, 3, 2);
    net.crash(1);
    net.crash(2);
    net.say(0);
    (0..6000).for_each(|_| net.step());
    assert!(net.places.iter().all(|place| place.history.is_empty()));
}

#[test]
fn an_older_epochs_word_is_not_counted_in_a_later_one() {
    let epoch = |number, voters: &[usize]| Epoch {
        number,
        voters: voters.iter().copied().map(id).collect(),
    };
    let mut machine = Causal::new(
        id(0),
        epoch(1, &[0, 1, 2]),
        CausalMemory::default(),
        Instant(0),
    );
    let mut out = Vec::new();
    machine.on_local(
        "text/plain".into(),
        Body::of(vec![]),
        WallTime(0),
        Instant(0),
        &mut out,
    );
    machine.on_persisted(&mut out);
    machine.on_epoch(Instant(0), epoch(2, &[0, 1, 2, 3]), &mut out);
    let name = MessageId {
        sender: id(0),
        channel: Channel::Causal,
        sequence: 1,
    };
    let holds = |epoch| CausalReport {
        epoch,
        holds: vec![name],
        ..CausalReport::default()
    };
    machine.on_report(Instant(0), id(1), holds(2), &mut out);
    machine.on_report(Instant(0), id(3), holds(1), &mut out);
    assert!(
        !machine.is_delivered(name),
        "two of four, and a stranger to the first epoch"
    );
    machine.on_report(Instant(0), id(3), holds(2), &mut out);
    assert!(machine.is_delivered(name));
}

#[test]
fn who_votes_alone_delivers_what_it_kept_from_before_its_start() {
    let epoch = Epoch {
        number: 1,
        voters: [id(0)].into(),
    };
    let kept = MessageId {
        sender: id(0),
        channel: Channel::Causal,
        sequence: 1,
    };
    let frontier = Frontier::default();
    let media_type = "text/plain".into();
    let body = Body::of(vec![]);
    let pending = vec![Message {
        id: kept,
        frontier,
        media_type,
        body,
        sent: WallTime(0),
    }];
    let mut machine = Causal::new(
        id(0),
        epoch,
        CausalMemory {
            pending,
            ..CausalMemory::default()
        },
        Instant(0),
    );
    let now = machine.deadline().expect("something is pending");
    machine.on_deadline(now, &mut Vec::new());
    assert!(machine.is_delivered(kept));
}

#[test]
fn only_what_is_on_disk_is_said_to_be_kept() {
    let epoch = Epoch {
        number: 1,
        voters: [0, 1, 2].map(id).into(),
    };
    let mut machine = Causal::new(id(0), epoch, CausalMemory::default(), Instant(0));
    let mut out = Vec::new();
    let theirs = |sequence| Message {
        id: MessageId {
            sender: id(1),
            channel: Channel::Causal,
            sequence,
        },
        frontier: Frontier::default(),
        media_type: "text/plain".into(),
        body: Body::of(vec![]),
        sent: WallTime(0),
    };
    let reports = |machine: &mut Causal, sequence, out: &mut Vec<CausalEffect>| {
        machine.on_report(
            Instant(0),
            id(2),
            CausalReport {
                epoch: 1,
                messages: vec![theirs(sequence)],
                ..CausalReport::default()
            },
            out,
        );
    };
    reports(&mut machine, 2, &mut out);
    assert!(
        machine.pending().next().is_none() && out.is_empty(),
        "nobody is told that it is here before the first is"
    );
    reports(&mut machine, 1, &mut out);
    assert!(
        machine.pending().count() == 2 && machine.durable_pending_ids().next().is_none(),
        "they are on their way to the disk"
    );
    (0..2).for_each(|_| machine.on_persisted(&mut out));
    assert_eq!(
        machine.durable_pending_ids().next(),
        None,
        "a majority has both, so they were delivered"
    );
    assert!(machine.is_delivered(theirs(2).id));
    let own = machine
        .on_local(
            "text/plain".into(),
            Body::of(vec![]),
            WallTime(0),
            Instant(0),
            &mut out,
        )
        .expect("there is room");
    // The two deliveries reach the disk before it.
    (0..2).for_each(|_| machine.on_persisted(&mut out));
    assert_eq!(machine.durable_pending_ids().next(), None);
    machine.on_persisted(&mut out);
    assert_eq!(machine.durable_pending_ids().collect::<Vec<_>>(), [own]);
}

/// A machine in an epoch of the voters 0, 1 and 2 that has stored a message of `sender`, the
/// message's name, and what the machine has sent since.
fn stored(me: usize, sender: usize) -> (Causal, MessageId, Vec<(Recipients, CausalReport)>) {
    let epoch = Epoch {
        number: 1,
        voters: [0, 1, 2].map(id).into(),
    };
    let mut machine = Causal::new(id(me), epoch, CausalMemory::default(), Instant(0));
    let name = MessageId {
        sender: id(sender),
        channel: Channel::Causal,
        sequence: 1,
    };
    let frontier = Frontier::default();
    let media_type = "text/plain".into();
    let body = Body::of(vec![]);
    let message = Message {
        id: name,
        frontier,
        media_type,
        body,
        sent: WallTime(0),
    };
    let mut out = Vec::new();
    machine.on_report(
        Instant(0),
        id(sender),
        CausalReport {
            epoch: 1,
            messages: vec![message],
            ..CausalReport::default()
        },
        &mut out,
    );
    machine.on_persisted(&mut out);
    (machine, name, reports_in(out))
}

fn reports_in(out: Vec<CausalEffect>) -> Vec<(Recipients, CausalReport)> {
    out.into_iter()
        .filter_map(|effect| {
            if let CausalEffect::Send(recipients, report) = effect {
                Some((recipients, report))
            } else {
                None
            }
        })
        .collect()
}

#[test]
fn a_voters_word_goes_to_those_who_do_not_vote_too_and_to_the_sender() {
    let (_, name, reports) = stored(0, 7);
    let word = CausalReport {
        epoch: 1,
        holds: vec![name],
        ..CausalReport::default()
    };
    assert!(
        reports.contains(&(Recipients::Node(id(7)), word)),
        "it waits for a majority's word"
    );
    assert!(
        reports
            .iter()
            .any(|(recipients, report)| *recipients == Recipients::Learners
                && report.messages.len() == 1),
        "who may not have heard of it gets it with that"
    );
    let (_, _, reports) = stored(7, 1);
    assert!(
        reports
            .iter()
            .all(|(recipients, _)| *recipients == Recipients::Rumor),
        "a learner has no word to give: {reports:?}"
    );
}

#[test]
fn what_was_withheld_is_told_as_soon_as_the_silence_ends() {
    let epoch = Epoch {
        number: 1,
        voters: (0..3).map(id).collect(),
    };
    let mut machine = Causal::new(id(0), epoch, CausalMemory::default(), Instant(0));
    machine.withhold_own_messages();
    let now = Instant(1);
    let mut out = Vec::new();
    let name = machine
        .on_local(
            "text/plain".into(),
            Body::of(b"hello".to_vec()),
            WallTime(0),
            now,
            &mut out,
        )
        .expect("there is room");
    machine.on_persisted(&mut out);
    let asked = CausalReport {
        epoch: 1,
        lacks: vec![name],
        ..CausalReport::default()
    };
    machine.on_report(now, id(1), asked, &mut out);
    assert_eq!(
        reports_in(std::mem::take(&mut out)),
        vec![],
        "nor to one who knows the name"
    );
    machine.release_own_messages(now, &mut out);
    let reports = reports_in(out);
    for voter in [id(1), id(2)] {
        let whole = |(recipients, report): &(Recipients, CausalReport)| {
            *recipients == Recipients::Node(voter)
                && report.messages.iter().any(|message| message.id == name)
        };
        assert!(reports.iter().any(whole), "{reports:?}");
    }
}

#[test]
fn what_does_not_fit_into_one_call_is_sent_at_the_next_retransmission() {
    let epoch = Epoch {
        number: 1,
        voters: (0..2).map(id).collect(),
    };
    let mut machine = Causal::new(id(0), epoch, CausalMemory::default(), Instant(0));
    let mut now = Instant(1);
    let mut out = Vec::new();
    let body = || Body::of(vec![b'x'; crate::log::message::MAX_BODY]);
    let count = 3 * REPORT_BUDGET / crate::log::message::MAX_BODY;
    for _ in 0..count {
        machine
            .on_local("text/plain".into(), body(), WallTime(0), now, &mut out)
            .expect("there is room");
        machine.on_persisted(&mut out);
    }
    let mut reports = BTreeSet::new();
    let mut looks = 0;
    while reports.len() < count {
        out.clear();
        now = machine.deadline().expect("they are pending");
        machine.on_deadline(now, &mut out);
        let again: Vec<MessageId> = reports_in(std::mem::take(&mut out))
            .iter()
            .flat_map(|(_, report)| report.messages.iter().map(|message| message.id))
            .collect();
        looks += u32::from(!again.is_empty());
        assert!(
            again.into_iter().all(|id| reports.insert(id)),
            "each once before any again"
        );
    }
    assert_eq!(looks, 3);
    assert!(now.since(Instant(1)) < 2 * RETRANSMISSION);
}

#[test]
fn only_what_was_told_a_while_ago_is_told_again() {
    let (mut machine, name, _) = stored(0, 7);
    let mut again = |at: Instant| {
        let mut out = Vec::new();
        machine.on_deadline(at, &mut out);
        reports_in(out)
    };
    assert_eq!(
        again(Instant(0) + RETRANSMISSION / 2),
        [],
        "it is on its way"
    );
    let reports = again(Instant(0) + RETRANSMISSION);
    let to = |recipients: Recipients| {
        reports
            .iter()
            .filter(|(to, _)| *to == recipients)
            .map(|(_, report)| report.clone())
            .next()
    };
    for voter in [1, 2] {
        assert_eq!(
            to(Recipients::Node(id(voter))).map(|report| report.messages.len()),
            Some(1)
        );
    }
    assert_eq!(
        to(Recipients::RandomPeers).map(|report| report.holds),
        Some(vec![name]),
        "perhaps they reach who is not reached from here"
    );
    assert_eq!(again(Instant(0) + RETRANSMISSION + RETRANSMISSION / 2), []);
}

/// The first message of each of `senders` senders. All of them come after one that never arrives.
fn stranded(senders: u64) -> Vec<Message> {
    let name = |sender: u64| MessageId {
        sender: NodeId(uuid::Uuid::from_u64_pair(1, sender)),
        channel: Channel::Causal,
        sequence: 1,
    };
    let frontier = Frontier {
        slot: 0,
        newest: BTreeSet::from([name(0)]),
    };
    let message = |sender| Message {
        id: name(sender),
        frontier: frontier.clone(),
        media_type: "a".into(),
        body: Body::of(vec![]),
        sent: WallTime(0),
    };
    (1..=senders).map(message).collect()
}

#[test]
fn messages_that_wait_for_one_that_never_comes_take_nobodys_place() {
    let epoch = Epoch {
        number: 1,
        voters: [0, 1, 2].map(id).into(),
    };
    let mut machine = Causal::new(id(0), epoch, CausalMemory::default(), Instant(0));
    let mut out = Vec::new();
    for messages in stranded(20_000).chunks(MAX_REPORTED) {
        let holds = messages.iter().map(|message| message.id).collect();
        machine.on_report(
            Instant(0),
            id(7),
            CausalReport {
                epoch: 1,
                messages: messages.to_vec(),
                holds,
                ..CausalReport::default()
            },
            &mut out,
        );
        machine.check();
    }
    assert!(
        machine.pending().next().is_none()
            && !out
                .iter()
                .any(|effect| matches!(effect, CausalEffect::Store(_) | CausalEffect::Deliver(_)))
    );
    let mut said = 0;
    while machine
        .on_local(
            "a".into(),
            Body::of(vec![]),
            WallTime(0),
            Instant(0),
            &mut out,
        )
        .is_some()
    {
        said += 1;
    }
    assert_eq!(said, MAX_PENDING / 2, "a client's message finds a place");
    let theirs = Message {
        id: MessageId {
            sender: id(1),
            channel: Channel::Causal,
            sequence: 1,
        },
        frontier: Frontier::default(),
        ..stranded(1).remove(0)
    };
    machine.on_report(
        Instant(0),
        id(1),
        CausalReport {
            epoch: 1,
            messages: vec![theirs.clone()],
            ..CausalReport::default()
        },
        &mut out,
    );
    assert!(
        machine.pending_message(theirs.id).is_some(),
        "and another node's, however many there are of this one's clients"
    );
    machine.on_deadline(Instant(0) + PLACEHOLDER_TTL, &mut out);
    assert_eq!(
        machine.placeholders, 0,
        "names without messages are forgotten"
    );
    machine.check();
}

/// The first message of that sender, after `newest`.
fn first_of(sender: u64, newest: &[MessageId]) -> Message {
    Message {
        frontier: Frontier {
            slot: 0,
            newest: newest.iter().copied().collect(),
        },
        ..stranded(sender).remove(usize::try_from(sender).expect("few") - 1)
    }
}

#[test]
fn however_many_senders_there_are_the_next_message_can_name_what_comes_before_it() {
    let mut machine = Causal::new(
        id(0),
        Epoch {
            number: 1,
            voters: [id(0)].into(),
        },
        CausalMemory::default(),
        Instant(0),
    );
    let mut out = vec![];
    let taken = stranded(12_000).into_iter().filter(|message| {
        machine.on_fetched(
            Message {
                frontier: Frontier::default(),
                ..message.clone()
            },
            &mut out,
        )
    });
    assert_eq!(
        taken.count(),
        MAX_SENDERS - 1,
        "and one place is this node's own"
    );
    machine
        .on_local(
            "a".into(),
            Body::of(vec![]),
            WallTime(0),
            Instant(0),
            &mut out,
        )
        .expect("there is room");
    machine.check();
    let own = machine
        .pending_message(MessageId {
            sender: id(0),
            channel: Channel::Causal,
            sequence: 1,
        })
        .expect("it is pending");
    assert_eq!(
        (
            own.frontier.newest.len(),
            own.validate(crate::model::fixture::horizon())
        ),
        (MAX_SENDERS - 1, Ok(()))
    );
}

#[test]
fn what_waits_for_nothing_but_its_majority_is_taken_by_a_node_that_is_full() {
    let epoch = Epoch {
        number: 1,
        voters: [0, 1, 2].map(id).into(),
    };
    let mut machine = Causal::new(id(0), epoch, CausalMemory::default(), Instant(0));
    let mut out = vec![];
    let mut report = |message: &Message| {
        machine.on_report(
            Instant(0),
            id(1),
            CausalReport {
                epoch: 1,
                messages: vec![message.clone()],
                ..CausalReport::default()
            },
            &mut out,
        );
        machine.pending_message(message.id).is_some()
    };
    let great = Body::of(vec![b'x'; crate::log::message::MAX_BODY]);
    let of_one = |sequence| {
        let first = first_of(1, &[]);
        Message {
            id: MessageId {
                sequence,
                ..first.id
            },
            body: great.clone(),
            ..first
        }
    };
    let taken = (1..)
        .take_while(|sequence| report(&of_one(*sequence)))
        .count();
    assert_eq!(taken, MAX_PENDING_BYTES / of_one(1).length() + 1);
    assert!(
        !report(&first_of(2, &[of_one(1).id])),
        "it waits for another"
    );
    assert!(report(&first_of(3, &[])));
    machine.check();
}
