//! What a feature can do. `objects.rs`, `network.rs`, `bootstrap.rs` and `maintenance.rs` add
//! further methods.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cluster::{node_command, simulate};
use gossip_cdn_world::Machine;
use gossip_cdn_world::thread::sleep;
use rand::RngExt as _;
use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;

use crate::body::{Body, PRIVATE_MARKER};
use crate::history::Line;
use crate::model::{Freshness, Outcome, Register, SOON, Span, Time};
use crate::network::Node;
use crate::request::{Reply, Request, Sender};
use crate::swarm::Swarm;

/// How often a download is repeated so that its response is prepared: the first repeat may only
/// bring its bytes into memory.
const REPEATS_TO_PREPARE: usize = 2;
/// The time between two beats, in milliseconds.
const BEAT: u128 = 1500;
/// How long a command may run before its operator interrupts it.
const COMMAND_LIMIT: Duration = Duration::from_secs(40);
/// How long something that must happen may take: twice the longest timer that it may need, which is
/// the minute after which a voter is replaced.
const PATIENCE: Duration = Duration::from_secs(150);

/// One thread of the swarm.
pub(crate) struct Actor {
    pub(crate) swarm: Arc<Swarm>,
    pub(crate) random: ChaCha8Rng,
    /// The feature for which it acts now.
    pub(crate) feature: &'static str,
    /// Whether its requests count for the coverage.
    pub(crate) is_counted: bool,
}

/// What has come of a command.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) is_success: bool,
    /// Its standard output, followed by its standard error if it has failed.
    pub(crate) output: String,
}

/// Choosing and waiting.
impl Actor {
    pub(crate) fn new(swarm: &Arc<Swarm>, feature: &'static str) -> Self {
        Self {
            swarm: Arc::clone(swarm),
            random: swarm.fork_random(),
            feature,
            is_counted: false,
        }
    }

    /// Returns true with that probability, in percent.
    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    /// Returns one of `choices`, or `None` if there is none.
    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.choose(&mut self.random).cloned()
    }

    /// Returns one of `choices` like [`Self::pick`], but often the one that other threads get
    /// during this beat, so that their requests race.
    pub(crate) fn pick_popular<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        if self.chance(50) {
            return self.pick(choices);
        }
        let beat = usize::try_from(self.swarm.now().as_millis() / BEAT).unwrap();
        // The buckets and their keys must not take turns in step, or some keys would never meet.
        let index = (beat + beat / 7).checked_rem(choices.len())?;
        Some(choices[index].clone())
    }

    /// Returns a content that no other write has.
    pub(crate) fn new_body(&mut self, is_private: bool) -> Body {
        Body {
            id: self.swarm.next_number() as u64,
            size: Body::draw_size(&mut self.random),
            is_private,
        }
    }

    /// Waits for a random time in that range of seconds, but not beyond the end of the steps.
    pub(crate) fn pause(&mut self, seconds: RangeInclusive<u64>) {
        let millis = seconds.start() * 1000..=seconds.end() * 1000;
        let end = self.swarm.now() + Duration::from_millis(self.random.random_range(millis));
        while self.swarm.now() < end && !self.swarm.is_ending() {
            sleep((end - self.swarm.now()).min(Duration::from_secs(1)));
        }
    }

    /// Waits for the next beat, and a little longer. A request takes about 20 ms, so if steps began
    /// at any time, they would rarely overlap, and a fault would rarely hit one halfway.
    pub(crate) fn await_beat(&mut self) {
        let rest = u64::try_from(BEAT - self.swarm.now().as_millis() % BEAT).unwrap();
        sleep(Duration::from_millis(
            rest + self.random.random_range(0..30),
        ));
    }

    /// Waits until all connected nodes must have heard of what was just acknowledged.
    pub(crate) fn await_gossip(&mut self) {
        self.pause(SOON.as_secs()..=SOON.as_secs() + 1);
    }

    /// Tries once a second until `attempt` succeeds or `limit` has passed, and returns the last
    /// result.
    pub(crate) fn retry<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let end = self.swarm.now() + limit;
        loop {
            let result = attempt(self);
            if result.is_ok() || self.swarm.now() >= end || self.swarm.has_failed() {
                return result;
            }
            sleep(Duration::from_secs(1));
        }
    }

    /// Tries until `attempt` succeeds. If it never does, fails the run with its last error.
    pub(crate) fn insist<T>(
        &mut self,
        subject: &str,
        attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Option<T> {
        self.insist_longer(Duration::ZERO, subject, attempt)
    }

    /// Tries like [`Self::insist`], with `extra` time.
    pub(crate) fn insist_longer<T>(
        &mut self,
        extra: Duration,
        subject: &str,
        attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Option<T> {
        let limit = PATIENCE + extra;
        let result = self.retry(limit, attempt);
        if let Err(error) = &result {
            self.fail(subject, format!("after {limit:?}, {error}"));
        }
        result.ok()
    }
}

/// Requests and commands.
impl Actor {
    /// Sends a request that enters neither the history nor the coverage, such as one for a status.
    pub(crate) fn probe(&self, node: &Node, request: &Request) -> Reply {
        let began = self.swarm.now();
        let answer = request.exchange(&node.url(), self.swarm.shape.is_closed);
        let ended = self.swarm.now();
        let outcome = match &answer {
            // S3 reports the late failure of a copy or a completion in the body of a success.
            Ok(answer) if answer.status < 300 && answer.body.ends_with(b"</Error>") => {
                Outcome::Unknown
            }
            Ok(answer) => match answer.status {
                200..300 => Outcome::Done,
                300..500 | 503 | 507 => Outcome::Refused,
                _ => Outcome::Unknown,
            },
            Err(_) => Outcome::Unknown,
        };
        let node = node.id;
        Reply {
            span: Span { node, began, ended },
            outcome,
            answer,
        }
    }

    /// Sends a request, and records it. Fails the run if a stranger gets private content.
    ///
    /// A download without a key is repeated while it succeeds, until the node has prepared its
    /// response. The next such request then shows whether that response has outlived a change.
    pub(crate) fn send(&self, node: &Node, request: &Request) -> Reply {
        let reply = self.send_once(node, request);
        if reply.is_success() && request.is_download_without_key(self.swarm.shape.is_closed) {
            (0..REPEATS_TO_PREPARE).all(|_| self.probe(node, request).is_success());
        }
        reply
    }

    fn send_once(&self, node: &Node, request: &Request) -> Reply {
        let reply = self.probe(node, request);
        let text = format!("{node} {} -> {}", request.describe(), reply.describe());
        self.record(reply.span.began, Some(&request.subject), text);
        self.count(reply.outcome, reply.is_failure());
        if request.sender == Sender::Stranger && reply.text().contains(PRIVATE_MARKER) {
            self.fail(&request.subject, "a stranger has got private content");
        }
        reply
    }

    /// Repeats a request at random nodes until it succeeds.
    pub(crate) fn demand(&mut self, request: &Request) -> Option<Reply> {
        self.insist(&request.subject, |actor| {
            let node = actor.node();
            actor.demand_at(&node, request)
        })
    }

    /// Sends a request, and returns its reply if that is a success.
    pub(crate) fn demand_at(&self, node: &Node, request: &Request) -> Result<Reply, String> {
        let reply = self.send(node, request);
        if reply.is_success() {
            return Ok(reply);
        }
        Err(format!("{node} says {} {}", reply.status(), reply.text()))
    }

    /// Runs a command of the program on the machine of `node`, where it finds the admin key. The
    /// words of `line` are separated by spaces.
    pub(crate) fn command(&self, node: &Node, line: &str) -> Ended {
        self.run_command(node, line, &["--node", &node.url()])
    }

    /// Runs a command, with further `flags` that the history does not show.
    pub(crate) fn run_command(&self, node: &Node, line: &str, flags: &[&str]) -> Ended {
        let began = self.swarm.now();
        let mut command = node_command();
        command.args(line.split(' ')).args(flags);
        let process = simulate(&command, &Machine::of_test(), &[], None);
        while process.try_wait().is_none() && self.swarm.now() < began + COMMAND_LIMIT {
            sleep(Duration::from_millis(50));
        }

        let code = process.try_wait().and_then(|status| status.code());
        let is_success = code == Some(0);
        let mut output = String::from_utf8_lossy(&process.stdout()).into_owned();
        let mut result = code.map_or("interrupted".to_owned(), |code| format!("exit {code}"));
        if !is_success {
            let errors = String::from_utf8_lossy(&process.stderr()).into_owned();
            result = format!("{result} {}", errors.lines().last().unwrap_or_default());
            output += &errors;
        }
        self.record(began, None, format!("{node} $ {line} -> {result}"));
        // The exit codes 3 and 4 mean "not found" and "conflict".
        self.count(outcome_of(is_success), !matches!(code, Some(0 | 3 | 4)));
        Ended { is_success, output }
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub(crate) fn demand_command(&mut self, node: &Node, line: &str) -> Option<String> {
        self.insist(line, |actor| {
            let Ended { is_success, output } = actor.command(node, line);
            if is_success { Ok(output) } else { Err(output) }
        })
    }

    /// Adds an event to the history. The report of any failure shows it.
    pub(crate) fn note(&self, text: impl Into<String>) {
        self.record(self.swarm.now(), None, text.into());
    }

    /// Notes that the fault of this step has begun. It lasts until the step ends.
    pub(crate) fn begin_fault(&self, text: impl Into<String>) {
        self.note(text);
        self.swarm.faults.lock().insert(self.feature);
    }

    fn record(&self, began: Time, subject: Option<&str>, text: String) {
        self.swarm.record(Line {
            began,
            ended: self.swarm.now(),
            feature: self.feature,
            subject: subject.map(str::to_owned),
            text,
        });
    }

    /// Counts a step in the coverage. Requests and commands count themselves.
    pub(crate) fn count(&self, outcome: Outcome, is_failure: bool) {
        if self.is_counted {
            let faults = self.swarm.faults.lock();
            let coverage = &mut self.swarm.history.lock().coverage;
            coverage.count(self.feature, outcome, is_failure, &faults);
        }
    }
}

/// A command that fails may have done a part of its work.
fn outcome_of(is_success: bool) -> Outcome {
    if is_success {
        Outcome::Done
    } else {
        Outcome::Unknown
    }
}

/// Keeping the model up to date, and judging by it.
impl Actor {
    pub(crate) fn fail(&self, subject: &str, text: impl Into<String>) {
        self.swarm.fail(subject, text);
    }

    /// Sends a request that sets `register` to `value`.
    pub(crate) fn write<T: Clone + Debug>(
        &self,
        node: &Node,
        register: &Register<T>,
        value: T,
        request: Request,
    ) -> Reply {
        let number = self.begin_write(node, register, value);
        let reply = self.send(node, &request.about(&register.name));
        self.end_write(register, number, reply.outcome, false);
        reply
    }

    /// Runs a command that sets `register` to `value`, and returns whether it has succeeded.
    pub(crate) fn write_by_command<T: Clone + Debug>(
        &self,
        node: &Node,
        register: &Register<T>,
        value: T,
        line: &str,
    ) -> bool {
        let number = self.begin_write(node, register, value);
        let is_success = self.command(node, line).is_success;
        self.end_write(register, number, outcome_of(is_success), false);
        is_success
    }

    /// Notes that `register` may have `value` from now on, and returns the number of that write.
    pub(crate) fn begin_write<T: Clone + Debug>(
        &self,
        node: &Node,
        register: &Register<T>,
        value: T,
    ) -> usize {
        register.begin(value, node.id, self.swarm.now(), self.swarm.today.get())
    }

    pub(crate) fn end_write<T: Clone + Debug>(
        &self,
        register: &Register<T>,
        number: usize,
        outcome: Outcome,
        is_on_two_disks: bool,
    ) {
        if let Err(error) = register.end(number, outcome, is_on_two_disks, self.swarm.now()) {
            self.fail(&register.name, error);
        }
    }

    /// Returns the values that `register` may have had for a read.
    pub(crate) fn possible<T: Clone + Debug>(
        &self,
        register: &Register<T>,
        read: Span,
        freshness: Freshness,
    ) -> Vec<T> {
        let candidates = register.candidates(read, freshness, &self.swarm.timeline.lock());
        Vec::from_iter(candidates.into_iter().map(|(_, write)| write.value))
    }

    /// Fails the run unless `register` may have had a value that `explains` the reply.
    pub(crate) fn expect<T: Clone + Debug>(
        &self,
        register: &Register<T>,
        reply: &Reply,
        freshness: Freshness,
        explains: impl Fn(&T) -> bool,
    ) {
        let values = self.possible(register, reply.span, freshness);
        if !values.iter().any(explains) {
            let answer = reply.describe();
            let text = format!("the answer is {answer}, but the value can only be {values:?}");
            self.fail(&register.name, text);
        }
    }

    /// Judges the reply to a request that needs `right`. A success is wrong once the node must have
    /// heard that the right has ended, and the status `refusal` while the right must be in force.
    pub(crate) fn expect_right(&self, right: &Register<bool>, reply: &Reply, refusal: u16) {
        if reply.is_success() {
            self.expect(right, reply, Freshness::Access, |is_given| *is_given);
        } else if reply.status() == refusal && !self.swarm.has_new_secret.get() {
            self.expect(right, reply, Freshness::Local, |is_given| !is_given);
        }
    }
}
