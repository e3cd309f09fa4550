//! Lets the surviving nodes go on after a majority of the voters is lost for good.
//!
//! A recovery may lose acknowledged writes, so it is refused while a majority answers, and needs a
//! confirmation.

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::io::{Barrier, MemberView, RecoverError, Unavailable};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_schema::members::{AbsentVoter, RecoveryResponse, ReturnedObject};

use super::is_answering;
use crate::{Error, Service};

impl Service {
    /// Checks that the network has lost its majority, and lists the absent voters. Starts a new log
    /// only if `is_confirmed`; otherwise this is a dry run.
    pub async fn recover(&self, is_confirmed: bool) -> Result<RecoveryResponse, Error> {
        if self.buckets.owner != OwnerId::FOUNDER {
            return Err(recovery_error(RecoverError::NotFounder));
        }

        let barrier = self.driver.barrier(Barrier::Quorum).await;
        let log = self.driver.status().await?.log;
        let members = self.driver.members().await?;
        let voters = log.epoch.voters.len();
        let absent = absent_voters(&log.epoch, &members);
        let is_majority_alive = 2 * absent.len() < voters;
        // `has_no_source` means that this node has looked in vain for a node with complete records.
        let will_catch_up = is_majority_alive && !log.has_no_source;
        check_lost(barrier, will_catch_up)?;

        let history = if is_confirmed {
            let new_log = self.driver.recover().await.map_err(recovery_error)?;
            Some(new_log.id.to_string())
        } else {
            None
        };
        Ok(RecoveryResponse {
            voters,
            absent,
            history,
        })
    }

    /// Returns the next page of the deleted objects that a recovery has brought back, without those
    /// of other owners. The result is empty after the last page.
    pub fn returned_objects(
        &self,
        mut after: Option<BlobId>,
    ) -> Result<Vec<ReturnedObject>, Error> {
        let mut objects = Vec::new();
        // An empty result would mean the end, so read on if a whole page is left out.
        while objects.is_empty() {
            let page = self.store.returned_page(after)?;
            let Some(&last) = page.last() else {
                break;
            };
            for blob in page {
                if !self.is_foreign_object(blob) {
                    objects.extend(self.describe_returned(blob)?);
                }
            }
            after = Some(last);
        }
        Ok(objects)
    }

    /// Describes an object that a recovery has brought back. Returns `None` if it has been deleted
    /// again.
    fn describe_returned(&self, blob: BlobId) -> Result<Option<ReturnedObject>, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let Some(object) = record.winner().and_then(|winner| winner.object()) else {
            return Ok(None);
        };
        Ok(Some(ReturnedObject {
            id: blob.to_string(),
            bucket: object.bucket.clone(),
            key: object.key.clone(),
            version: object.is_archived.then(|| object.version_id().to_string()),
        }))
    }

    /// Empties the list of the deleted objects that a recovery has brought back. The objects
    /// themselves stay.
    pub async fn keep_returned(&self) -> Result<(), Error> {
        Ok(self.store.forget_returned().await?)
    }
}

/// Returns the voters that are not known to be alive.
fn absent_voters(epoch: &Epoch, members: &[MemberView]) -> Vec<AbsentVoter> {
    let mut absent = Vec::new();
    for id in &epoch.voters {
        let view = members.iter().find(|view| view.member.id == *id);
        if !view.is_some_and(is_answering) {
            absent.push(AbsentVoter {
                id: id.to_string(),
                address: view.map(|view| view.member.address.clone()),
            });
        }
    }
    absent
}

/// Succeeds if `barrier`, the result of a quorum barrier, shows that the network cannot continue
/// without a recovery. `will_catch_up` says that a majority of the voters is alive, and that this
/// node may still find one with complete records to copy.
fn check_lost(barrier: Result<u64, Unavailable>, will_catch_up: bool) -> Result<(), Error> {
    let has_majority = || {
        Error::Conflict(
            "has-majority",
            "A majority of the voting nodes is running, so there is nothing to recover from."
                .into(),
        )
    };
    match barrier {
        Ok(_) => Err(has_majority()),
        // A node that catches up passes no barrier, however many voters answer.
        Err(Unavailable::CatchingUp) if will_catch_up => Err(has_majority()),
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

/// Converts the core's reason for refusing a recovery.
fn recovery_error(error: RecoverError) -> Error {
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
