//! Tracks what this node's replica of the log is currently doing, for status reports. The state
//! names are those of the founding documents, where a "transaction" is one round of Paxos.
//!
//! Four activities can run concurrently, and each has its own state: leading a round (as leader),
//! voting in a round (as participant), fetching missing parts of the log, and serving the log to a
//! peer. The protocol's decisions depend on ballots, never on these states.

use std::collections::BTreeMap;

use crate::model::time::Instant;

/// The state of one of a node's roles.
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

/// An event that changes the [`State`] of a role.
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
    /// An expected answer does not come. A leader that times out rolls back, and only the rollback
    /// is counted.
    Timeout,
}

/// One of the four activities that can run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Participant,
    Asker,
    Sender,
}

/// The states of a node's four roles.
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
    /// How often each signal has occurred since startup.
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

    /// Returns the role that this signal affects, and the role's new state. Returns `None` for a
    /// timeout, which can affect any role.
    fn transition(self) -> Option<(Role, State)> {
        let transition = match self {
            Self::StartTransactionReceived => (Role::Participant, State::InTransaction),
            // A steady leader skips Start. The node then moves as if a Start had come.
            Self::UpdateReceived => (Role::Participant, State::UpdatedByRemote),
            Self::CommitReceived | Self::RollbackReceived => (Role::Participant, State::Connected),
            Self::IncomingMessageArrived => (Role::Leader, State::IncomingMessageReceived),
            Self::StartTransactionSent => (Role::Leader, State::StartedTransaction),
            Self::UpdateRemoteNodes => (Role::Leader, State::UpdatingRemote),
            Self::RollbackSent | Self::CommitSent => (Role::Leader, State::Connected),
            Self::UpdateMeRequestReceived => (Role::Sender, State::SendingUpdateByRequest),
            Self::UpdateMeRequestSent => (Role::Asker, State::WaitForUpdateByRequest),
            Self::UpdateByRequestSent => (Role::Sender, State::Connected),
            Self::UpdateByRequestReceived => (Role::Asker, State::Connected),
            Self::Timeout => return None,
        };
        Some(transition)
    }
}

impl Transaction {
    /// Returns the state in which all roles are idle.
    pub(super) fn new(now: Instant) -> Self {
        let idle = State::Connected;
        Self {
            leader: idle,
            participant: idle,
            asker: idle,
            sender: idle,
            since: now,
            signals: BTreeMap::new(),
        }
    }

    /// Sets the state of one role, and updates `since` if that changes the node's overall state.
    fn enter(&mut self, role: Role, state: State, now: Instant) {
        let before = self.state();
        match role {
            Role::Leader => self.leader = state,
            Role::Participant => self.participant = state,
            Role::Asker => self.asker = state,
            Role::Sender => self.sender = state,
        }
        if self.state() != before {
            self.since = now;
        }
    }

    /// Counts a signal, and updates the state of the role that it affects. `Connected` is the idle
    /// state.
    pub(super) fn on_signal(&mut self, signal: Signal, now: Instant) {
        *self.signals.entry(signal).or_default() += 1;

        // A message that arrives during a transaction does not change the leader's state.
        if signal == Signal::IncomingMessageArrived && self.leader != State::Connected {
            return;
        }
        if let Some((role, state)) = signal.transition() {
            self.enter(role, state, now);
        }
        // A Commit from another leader also makes this node's leader role idle, unless it is
        // waiting for the promises of its own ballot.
        if signal == Signal::CommitReceived && self.leader != State::StartedTransaction {
            self.enter(Role::Leader, State::Connected, now);
        }
    }

    /// Makes `role` idle, because the answer that it waited for has not come.
    pub(super) fn on_timeout(&mut self, role: Role, now: Instant) {
        self.on_signal(Signal::Timeout, now);
        self.enter(role, State::Connected, now);
    }

    /// Makes the leader's role idle, because it has won its election and has nothing to propose.
    pub(super) fn on_nothing_to_propose(&mut self, now: Instant) {
        if self.leader == State::StartedTransaction {
            self.enter(Role::Leader, State::Connected, now);
        }
    }

    /// Returns the node's overall state: that of the first busy role, in the order leader,
    /// participant, asker, sender. Returns `Connected` if all are idle.
    pub fn state(&self) -> State {
        [self.leader, self.participant, self.asker, self.sender]
            .into_iter()
            .find(|state| *state != State::Connected)
            .unwrap_or(State::Connected)
    }
}

#[cfg(test)]
mod tests;
