//! Tracks what this node's replica of the log is currently doing, for status reports. The state
//! names are those of the table in proposal 0013, where a "transaction" is one round of Paxos.
//!
//! Four activities can run concurrently, and each has its own state: leading a round (as
//! leader), voting in a round (as participant), fetching missing parts of the log, and serving
//! the log to a peer. The protocol's decisions depend on ballots, never on these states.

use std::collections::BTreeMap;

use crate::model::time::Instant;

/// A state of the founding table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Nothing is under way.
    Connected,
    /// This node has promised a ballot.
    InTransaction,
    /// This node has stored a batch.
    UpdatedByRemote,
    /// A message waits to be ordered.
    IncomingMessageReceived,
    /// This node waits for confirmations.
    StartedTransaction,
    /// This node waits for acknowledgements.
    UpdatingRemote,
    /// This node sends an update that another node asked for.
    SendingUpdateByRequest,
    /// This node waits for an update that it asked for.
    WaitForUpdateByRequest,
}

/// A signal of the founding table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Signal {
    /// A leader starts a ballot, and this node promises it.
    StartTransactionReceived,
    /// A batch arrives, and this node accepts it.
    UpdateReceived,
    /// A slot is decided.
    CommitReceived,
    /// A leader gives its ballot up.
    RollbackReceived,
    /// A message arrives that is to be ordered.
    IncomingMessageArrived,
    /// This node starts a ballot.
    StartTransactionSent,
    /// This node proposes a batch.
    UpdateRemoteNodes,
    /// This node gives its ballot up.
    RollbackSent,
    /// This node's batch is decided.
    CommitSent,
    /// Another node asks for an update.
    UpdateMeRequestReceived,
    /// This node sends a page of the update.
    UpdateByRequestSent,
    /// This node asks for an update.
    UpdateMeRequestSent,
    /// A page of the update arrives.
    UpdateByRequestReceived,
    /// An expected answer does not come. A leader that times out rolls back, and only the
    /// rollback is counted.
    Timeout,
}

/// One of the four things that may be under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    Leader,
    Participant,
    Asker,
    Sender,
}

/// What is under way at a node, in four lines of states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// As leader.
    pub leader: State,
    /// As participant.
    pub participant: State,
    /// As the node that asks for an update.
    pub asker: State,
    /// As the node that sends an update.
    pub sender: State,
    /// When the node entered the present [`Self::state`].
    pub since: Instant,
    /// How often each signal came since the start.
    pub signals: BTreeMap<Signal, u64>,
}

impl Signal {
    /// All signals.
    pub const ALL: [Self; 14] = [
        Self::StartTransactionReceived,
        Self::UpdateReceived,
        Self::CommitReceived,
        Self::RollbackReceived,
        Self::IncomingMessageArrived,
        Self::StartTransactionSent,
        Self::UpdateRemoteNodes,
        Self::RollbackSent,
        Self::CommitSent,
        Self::UpdateMeRequestReceived,
        Self::UpdateByRequestSent,
        Self::UpdateMeRequestSent,
        Self::UpdateByRequestReceived,
        Self::Timeout,
    ];

    /// The line that it moves, and to which state. A timeout may end any line, so it has none of
    /// its own.
    fn leads(self) -> Option<(Line, State)> {
        Some(match self {
            Self::StartTransactionReceived => (Line::Participant, State::InTransaction),
            // A steady leader skips Start. The node then moves as if a Start had come.
            Self::UpdateReceived => (Line::Participant, State::UpdatedByRemote),
            Self::CommitReceived | Self::RollbackReceived => (Line::Participant, State::Connected),
            Self::IncomingMessageArrived => (Line::Leader, State::IncomingMessageReceived),
            Self::StartTransactionSent => (Line::Leader, State::StartedTransaction),
            Self::UpdateRemoteNodes => (Line::Leader, State::UpdatingRemote),
            Self::RollbackSent | Self::CommitSent => (Line::Leader, State::Connected),
            Self::UpdateMeRequestReceived => (Line::Sender, State::SendingUpdateByRequest),
            Self::UpdateMeRequestSent => (Line::Asker, State::WaitForUpdateByRequest),
            Self::UpdateByRequestSent => (Line::Sender, State::Connected),
            Self::UpdateByRequestReceived => (Line::Asker, State::Connected),
            Self::Timeout => return None,
        })
    }
}

impl Transaction {
    /// Nothing is under way.
    pub(super) fn new(now: Instant) -> Self {
        let connected = State::Connected;
        Self {
            leader: connected,
            participant: connected,
            asker: connected,
            sender: connected,
            since: now,
            signals: BTreeMap::new(),
        }
    }

    fn enter(&mut self, line: Line, state: State, now: Instant) {
        let before = self.state();
        match line {
            Line::Leader => self.leader = state,
            Line::Participant => self.participant = state,
            Line::Asker => self.asker = state,
            Line::Sender => self.sender = state,
        }
        if self.state() != before {
            self.since = now;
        }
    }

    /// Counts a signal, and moves the line that it concerns.
    pub(super) fn on_signal(&mut self, signal: Signal, now: Instant) {
        *self.signals.entry(signal).or_default() += 1;
        // A message that arrives during a transaction does not change the leader's state.
        let joins = signal == Signal::IncomingMessageArrived && self.leader != State::Connected;
        if let Some((line, state)) = signal.leads().filter(|_| !joins) {
            self.enter(line, state, now);
        }
        // Another leader decided the slot that this node proposed a batch for, or had messages
        // for.
        if signal == Signal::CommitReceived && self.leader != State::StartedTransaction {
            self.enter(Line::Leader, State::Connected, now);
        }
    }

    /// The answer that the line waited for did not come.
    pub(super) fn on_timeout(&mut self, line: Line, now: Instant) {
        self.on_signal(Signal::Timeout, now);
        self.enter(line, State::Connected, now);
    }

    /// A majority confirmed, and there is nothing to propose.
    pub(super) fn on_nothing_to_propose(&mut self, now: Instant) {
        if self.leader == State::StartedTransaction {
            self.enter(Line::Leader, State::Connected, now);
        }
    }

    /// The state of the first line that is busy, in the order leader, participant, asker,
    /// sender.
    pub fn state(&self) -> State {
        let lines = [self.leader, self.participant, self.asker, self.sender];
        lines
            .into_iter()
            .find(|state| *state != State::Connected)
            .unwrap_or(State::Connected)
    }
}

#[cfg(test)]
mod tests;
