//! Lets the surviving nodes go on after a majority of the voters is lost for good.
//!
//! A recovery may lose acknowledged writes, so it is refused while a majority answers, and needs a
//! confirmation.

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::io::{Barrier, MemberView, RecoverError, Unavailable};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_schema::members::{AbsentVoter, RecoveryResponse};

use super::is_answering;
use crate::{Error, Service};

impl Service {
    /// Checks that a recovery is needed, and lists the absent voters. Recovers only if that is
    /// confirmed.
    pub async fn recover(&self, is_confirmed: bool) -> Result<RecoveryResponse, Error> {
        if self.buckets.owner != OwnerId::FOUNDER {
            return Err(refusal(RecoverError::NotFounder));
        }
        let barrier = self.driver.barrier(Barrier::Quorum).await;
        let before = self.driver.status().await?.log;
        let voters = before.epoch.voters.len();
        let absent = absent(&before.epoch, &self.driver.members().await?);
        check_lost(barrier, 2 * absent.len() < voters && !before.has_no_source)?;
        let history = if is_confirmed {
            Some(self.driver.recover().await.map_err(refusal)?.id.to_string())
        } else {
            None
        };
        Ok(RecoveryResponse {
            voters,
            absent,
            history,
        })
    }
}

/// The voters that are not known to be alive.
fn absent(epoch: &Epoch, members: &[MemberView]) -> Vec<AbsentVoter> {
    let absent = |id: &NodeId| {
        let view = members.iter().find(|view| view.member.id == *id);
        let is_alive = view.is_some_and(is_answering);
        (!is_alive).then(|| AbsentVoter {
            id: id.to_string(),
            address: view.map(|view| view.member.address.clone()),
        })
    };
    epoch.voters.iter().filter_map(absent).collect()
}

/// Succeeds if the result of a quorum barrier shows that the network cannot go on by itself.
/// `will_catch_up` says that a majority of the voters is alive, and that this node has not looked
/// in vain for one with complete records.
fn check_lost(barrier: Result<u64, Unavailable>, will_catch_up: bool) -> Result<(), Error> {
    let needless = || {
        Error::Conflict(
            "has-majority",
            "A majority of the voting nodes is running, so there is nothing to recover from."
                .into(),
        )
    };
    match barrier {
        Ok(_) => Err(needless()),
        // A node that catches up passes no barrier, however many voters answer.
        Err(Unavailable::CatchingUp) if will_catch_up => Err(needless()),
        Err(Unavailable::NoMajority | Unavailable::NoLog | Unavailable::CatchingUp) => Ok(()),
        Err(Unavailable::Superseded) => Err(Error::Conflict(
            "superseded",
            "Other nodes use another history, which takes precedence. Run `gossip-cdn message \
             adopt` instead; `gossip-cdn doctor` shows the id."
                .into(),
        )),
        Err(why @ (Unavailable::DiskFull | Unavailable::Busy | Unavailable::Stopping)) => {
            Err(why.into())
        }
    }
}

fn refusal(error: RecoverError) -> Error {
    match error {
        RecoverError::NotFounder => Error::OtherOwner(
            "Only nodes of the founder (the owner who created the network) can recover it.",
        ),
        RecoverError::Busy => Error::Conflict(
            "recovering",
            "Another recovery is under way at this node.".into(),
        ),
        RecoverError::Unreachable(node) => Error::Busy(
            5,
            format!(
                "The records of node {node} could not be fetched. If it is down, try again when \
                 `gossip-cdn member ls` shows it as dead."
            ),
        ),
        RecoverError::Interrupted => Error::Busy(
            1,
            "The recovery was interrupted, because this node is stopping or joins another \
             history. Try again."
                .into(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_majority_or_a_missing_history_allows_a_recovery() {
        let allows = |why, can_catch_up| check_lost(Err(why), can_catch_up).is_ok();
        assert!(check_lost(Ok(0), false).is_err());
        assert!(allows(Unavailable::NoMajority, true) && allows(Unavailable::NoLog, false));
        assert!(allows(Unavailable::CatchingUp, false) && !allows(Unavailable::CatchingUp, true));
        for why in [
            Unavailable::Superseded,
            Unavailable::DiskFull,
            Unavailable::Busy,
            Unavailable::Stopping,
        ] {
            assert!(!allows(why, false), "{why:?}");
        }
    }
}
