//! The check whether the node takes uploads, and keeps up with them.

use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_schema::status::{StatusResponse, UploadQueue};

use super::Finding;
use super::storage::remedy_for_room;

const CHECK: &str = "uploads";

/// Reports what keeps the node from taking uploads, or else the state of their queue. Returns
/// `None` for a node that is not ready, which another check reports.
pub(super) fn check(status: &StatusResponse) -> Option<Finding> {
    if status.unready.is_some() {
        return None;
    }
    Some(match status.unwritable {
        Some(Unreadiness::NoConnections) => Finding::fault(
            CHECK,
            "the node cannot open new connections to the other members",
            "check its firewall, its DNS resolver and its limit on open files",
        ),
        Some(_) => Finding::fault(
            CHECK,
            "none of the node's disks takes uploads",
            remedy_for_room(
                status,
                "delete blobs, or give the node more space; the checks `disk` and `copies` say \
                 what is full",
            ),
        ),
        None => check_queue(status.upload_queue),
    })
}

/// Warns if the upload queue is overloaded. Reports its counters unless they are all zero.
fn check_queue(queue: UploadQueue) -> Finding {
    let UploadQueue {
        waiting,
        overloaded,
        refused,
        abandoned,
    } = queue;
    let counts = format!(
        "waiting now: {waiting}; since its start, refused: {refused}, given up by their clients: \
         {abandoned}"
    );
    if overloaded {
        let remedy = "let clients send fewer uploads at once, spread them over all nodes, or add \
                      nodes; see \"Overload\" in docs/limits.md";
        let detail = format!("the node is overloaded with uploads ({counts})");
        Finding::warning(CHECK, detail, remedy)
    } else if waiting + refused + abandoned > 0 {
        Finding::fine(CHECK, format!("the node keeps up ({counts})"))
    } else {
        Finding::fine(CHECK, "the node keeps up")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn overload_is_a_warning_and_a_node_that_takes_no_uploads_is_a_fault() {
        let verdict = |unwritable, overloaded| {
            let status = StatusResponse {
                unwritable,
                upload_queue: UploadQueue {
                    overloaded,
                    refused: 7,
                    ..UploadQueue::default()
                },
                ..StatusResponse::default()
            };
            check(&status).unwrap().verdict
        };
        assert_eq!(verdict(None, false), Verdict::Fine);
        assert_eq!(verdict(None, true), Verdict::Warning);
        assert_eq!(verdict(Some(Unreadiness::NoRoom), true), Verdict::Fault);
    }
}
