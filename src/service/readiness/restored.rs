//! Keeps a restored node from serving the past.
//!
//! A backup has keys that were revoked later, and public files that were deleted later. So until a
//! restored node is *confirmed*, it is not ready, and a locked one serves only the admin key and
//! the root key. It is confirmed when:
//!
//! 1. it has caught up with a majority of the voters. It has no vote itself, so if they are lost,
//!    the operator must recover the network first. A node without a history only needs to hear from
//!    some member; and
//! 2. it has compared its records and its ledger with those of a live member, if there is one.

use std::time::Duration;

use gossip_cdn_protocol::{MemberState, Node, NodeId, Now};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::time::{Instant, sleep};

use super::gate::{Gate, until};

/// For how long a confirmed node watches its old identities. A guess: several times what failure
/// detection takes.
const WATCH: Duration = Duration::from_secs(120);

/// Opens the gate when the node is confirmed. With `founds`, that waits until it has founded a
/// history.
pub async fn confirm(gate: &Gate, driver: &Handle, founds: bool) {
    until(driver, move |node, now| is_confirmed(node, now, founds)).await;
    gate.open();
}

fn is_confirmed(node: &Node<Store>, now: Now, founds: bool) -> bool {
    let has_caught_up = node
        .status(now)
        .is_ok_and(|status| match status.log.founding {
            Some(_) => status.log.synchronised && !status.log.lacks_records,
            None => !(founds || node.has_other_members() && node.is_cut_off()),
        });
    has_caught_up && node.has_compared_state()
}

/// Forgets the old identities of a confirmed node as soon as they count as dead, so that nobody
/// waits for their copies and votes. This is no ban: an old node that starts again is a member like
/// any other.
pub async fn forget_predecessors(driver: &Handle, predecessors: &[NodeId]) {
    let state = async |id| {
        driver
            .look(move |node, _| node.membership().member(id).map(|member| member.state))
            .await
            .ok()
            .flatten()
    };
    let deadline = Instant::now() + WATCH;
    while Instant::now() < deadline {
        for &id in predecessors {
            if matches!(state(id).await, Some(MemberState::Dead | MemberState::Left))
                && matches!(driver.forget(id).await, Ok(Ok(_)))
            {
                tracing::info!(node = %id, "forgot the node from whose backup this one was restored");
            }
        }
        sleep(Duration::from_millis(500)).await;
    }
    for &id in predecessors {
        if state(id).await.is_some_and(MemberState::is_live) {
            tracing::warn!(node = %id, "the node from whose backup this one was restored is still running; both are members now");
        }
    }
}
