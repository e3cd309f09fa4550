//! Simulates clients that compete for a lock by sending conditional writes to random hosts.
//!
//! The clients lose responses, time out, retry on other hosts, and send each release twice. Two
//! invariants are checked:
//!
//! 1. Two clients never hold the lock at the same time.
//! 2. The lock is never stuck: after all faults have healed, clients can acquire it again.

use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Reply, WriteError};
use gossip_cdn_protocol::model::error::Rejection;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::{SECOND, World};
use crate::client::{ClientRequest, key};

const CLIENTS: usize = 3;
/// Time between two looks of the clients at their answers.
const STEP: Duration = Duration::from_millis(50);
/// How often the clients must take the lock after the healing.
const TAKEN_AT_LAST: u64 = 2;
/// The payloads of the lock have numbers above those of other clients.
const FIRST_PAYLOAD: u64 = 1 << 32;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Taking,
    Holding,
    Releasing,
}

#[derive(Debug, Clone, Copy, Default)]
struct Contender {
    phase: Phase,
    /// The number of its request, and of its payload.
    number: u64,
    /// The host and the call of its attempt.
    attempt: Option<(usize, ClientCall)>,
    /// When it acts next, unless an answer comes.
    until: u64,
}

/// The clients of the lock.
#[derive(Debug, Default)]
pub(super) struct Contenders {
    all: [Contender; CLIENTS],
    requests: u64,
    taken: u64,
}

impl Contender {
    fn take(self) -> ClientRequest {
        ClientRequest::put_key("lock", FIRST_PAYLOAD + self.number, 10)
            .over(None)
            .named(&self.number.to_string())
    }

    fn release(self) -> ClientRequest {
        ClientRequest::delete(key("lock"))
            .in_bucket()
            .over(self.take().hash())
            .named(&self.number.to_string())
    }
}

impl World {
    /// Lets the clients compete until then.
    pub(super) fn contend_until(&mut self, contenders: &mut Contenders, end: u64) {
        while self.now < end && self.failure().is_none() {
            self.run_for(STEP);
            for client in 0..CLIENTS {
                self.take_answer(contenders, client);
                self.attempt(contenders, client);
            }
        }
    }

    /// Fails unless the clients take the lock again by then.
    pub(super) fn contend_at_last(&mut self, contenders: &mut Contenders, end: u64) {
        let goal = contenders.taken + TAKEN_AT_LAST;
        while contenders.taken < goal && self.now < end && self.failure().is_none() {
            self.contend_until(contenders, self.now + 1);
        }
        self.checker.require(contenders.taken >= goal, || {
            "no client gets the lock any more".into()
        });
    }

    fn take_answer(&mut self, contenders: &mut Contenders, client: usize) {
        let is_held = contenders
            .all
            .iter()
            .any(|other| other.phase == Phase::Holding);
        let contender = &mut contenders.all[client];
        let Some((host, call)) = contender.attempt else {
            return;
        };
        let Some(Reply::Write(result)) = self.reply(call) else {
            return;
        };
        contender.until = self.now + self.rng.random_range(0..SECOND / 2);
        if !self.healing && self.rng.random_ratio(1, 4) {
            // The answer is lost.
            return;
        }
        match result {
            Ok(written) if contender.phase == Phase::Taking => {
                self.checker
                    .require(!is_held, || "two clients hold the lock".into());
                self.make_visible(host, written.blob);
                contender.phase = Phase::Holding;
                contenders.taken += 1;
            }
            Err(WriteError::Rejected(Rejection::NoBucket)) => {
                contender.phase = Phase::Idle;
                self.write(host, ClientRequest::make_bucket());
            }
            // A repeated request would get the same answer, even if there is room by then.
            Ok(_)
            | Err(WriteError::Rejected(
                Rejection::Unexpected(_)
                | Rejection::Deleted(_)
                | Rejection::Unknown
                | Rejection::NoRoom,
            )) => contender.phase = Phase::Idle,
            Err(_) => {}
        }
    }

    fn attempt(&mut self, contenders: &mut Contenders, client: usize) {
        let contender = &mut contenders.all[client];
        if self.now < contender.until {
            return;
        }
        if contender.phase == Phase::Idle {
            contenders.requests += 1;
            (contender.phase, contender.number) = (Phase::Taking, contenders.requests);
        } else if contender.phase == Phase::Holding {
            contender.phase = Phase::Releasing;
            self.release_elsewhere(*contender);
        }
        let wish = if contender.phase == Phase::Taking {
            contender.take()
        } else {
            contender.release()
        };
        contender.attempt = self
            .any_honest_host()
            .and_then(|host| Some((host, self.write(host, wish)?)));
        contender.until = self.now
            + self.rng.random_range(
                0..if self.healing {
                    20 * SECOND
                } else {
                    3 * SECOND
                },
            );
    }

    /// Sends the other copy of a release. If its host shows the client's lock, the copy may lack a
    /// condition.
    fn release_elsewhere(&mut self, contender: Contender) {
        let Some(host) = self.any_honest_host() else {
            return;
        };
        let is_plain = self.has_bucket(host)
            && self.pending(host, key("lock")).winning_hash() == contender.take().hash()
            && self.rng.random();
        self.write(
            host,
            if is_plain {
                ClientRequest::delete(key("lock")).in_bucket()
            } else {
                contender.release()
            },
        );
    }

    fn any_honest_host(&mut self) -> Option<usize> {
        self.hosts
            .iter()
            .filter(|host| host.core.is_some() && !host.is_hostile())
            .map(|host| host.number)
            .choose(&mut self.rng)
    }
}
