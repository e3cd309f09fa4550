//! `POST /-/recover`, which lets the surviving nodes go on after a majority of the voters is lost for good.
//!
//! A recovery may lose acknowledged writes, so it is refused while a majority answers, and needs a confirmation.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, post};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::history::epoch::Epoch;
use gossip_cdn_protocol::io::{Barrier, MemberView, RecoverError, Unavailable};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_schema::members::{AbsentVoter, RecoveryResponse};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::admin::members::is_answering;
use crate::auth::may::MayAdmin;
use crate::errors::HttpError;

/// Whether to act.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RecoveryQuery {
    /// Set to `true` to recover. Otherwise the node only checks that it may, and lists the absent voters.
    #[serde(default)]
    confirm: bool,
}

/// Recovers from the loss of a majority of the voting nodes: the live nodes merge their records and become the voters.
///
/// Writes that only the absent voters know may be lost. An absent voter that still runs may go on answering requests
/// until it hears of the recovery.
#[utoipa::path(tag = "node", params(RecoveryQuery), responses(
    (status = 200, description = "The node has recovered; without `confirm`, it may", body = RecoveryResponse),
    (status = 403, description = "Only nodes of the founder (the network's creator) can recover", content_type = "application/problem+json"),
    (status = 409, description = "A majority of the voters is running, or this node must adopt another history", content_type = "application/problem+json"),
    (status = 503, description = "Nothing was changed; try again", content_type = "application/problem+json")))]
#[post("/-/recover")]
pub(crate) async fn recover(_may: MayAdmin, query: Query<RecoveryQuery>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    if service.buckets.owner != OwnerId::FOUNDER {
        return Err(refusal(RecoverError::NotFounder).into());
    }
    let barrier = service.driver.barrier(Barrier::Quorum).await;
    let before = service.driver.status().await?.history;
    let (voters, absent) = (before.epoch.voters.len(), absent(&before.epoch, &service.driver.members().await?));
    check_lost(barrier, 2 * absent.len() < voters && !before.has_no_source)?;
    let history = if query.confirm { Some(service.driver.recover().await.map_err(refusal)?.id.to_string()) } else { None };
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(RecoveryResponse { voters, absent, history }))
}

/// The voters that are not known to be alive.
fn absent(epoch: &Epoch, members: &[MemberView]) -> Vec<AbsentVoter> {
    let absent = |id: &NodeId| {
        let view = members.iter().find(|view| view.member.id == *id);
        let is_alive = view.is_some_and(is_answering);
        (!is_alive).then(|| AbsentVoter { id: id.to_string(), address: view.map(|view| view.member.address.clone()) })
    };
    epoch.voters.iter().filter_map(absent).collect()
}

/// Succeeds if the result of a quorum barrier shows that the network cannot go on by itself. `will_catch_up` says
/// that a majority of the voters is alive, and that this node has not looked in vain for one with complete records.
fn check_lost(barrier: Result<u64, Unavailable>, will_catch_up: bool) -> Result<(), Error> {
    let needless =
        || Error::Conflict("has-majority", "A majority of the voting nodes is running, so there is nothing to recover from.".into());
    match barrier {
        Ok(_) => Err(needless()),
        // A node that catches up passes no barrier, however many voters answer.
        Err(Unavailable::CatchingUp) if will_catch_up => Err(needless()),
        Err(Unavailable::NoMajority | Unavailable::NoHistory | Unavailable::CatchingUp) => Ok(()),
        Err(Unavailable::Superseded) => Err(Error::Conflict(
            "superseded",
            "Other nodes use another history, which takes precedence. Run `gossip-cdn message adopt` instead; `gossip-cdn doctor` shows \
             the id."
                .into(),
        )),
        Err(why @ (Unavailable::DiskFull | Unavailable::Busy | Unavailable::Stopping)) => Err(why.into()),
    }
}

fn refusal(error: RecoverError) -> Error {
    match error {
        RecoverError::NotFounder => Error::OtherOwner("Only nodes of the founder (the owner who created the network) can recover it."),
        RecoverError::Busy => Error::Conflict("recovering", "Another recovery is under way at this node.".into()),
        RecoverError::Unreachable(node) => Error::Busy(
            5,
            format!(
                "The records of node {node} could not be fetched. If it is down, try again when `gossip-cdn member ls` shows it as dead."
            ),
        ),
        RecoverError::Interrupted => {
            Error::Busy(1, "The recovery was interrupted, because this node is stopping or joins another history. Try again.".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_majority_or_a_missing_history_allows_a_recovery() {
        let allows = |why, can_catch_up| check_lost(Err(why), can_catch_up).is_ok();
        assert!(check_lost(Ok(0), false).is_err());
        assert!(allows(Unavailable::NoMajority, true) && allows(Unavailable::NoHistory, false));
        assert!(allows(Unavailable::CatchingUp, false) && !allows(Unavailable::CatchingUp, true));
        for why in [Unavailable::Superseded, Unavailable::DiskFull, Unavailable::Busy, Unavailable::Stopping] {
            assert!(!allows(why, false), "{why:?}");
        }
    }
}
