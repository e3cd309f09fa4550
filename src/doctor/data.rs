//! The first check of `doctor`: whether the files of the whole network have their copies, and at
//! what cost.

use gossip_cdn_client::Error;
use gossip_cdn_model::layout::code::Code;
use gossip_cdn_schema::health::{HealthResponse, Storage};
use gossip_cdn_schema::placement::PlacementResponse;

use super::Finding;
use crate::bytes;
use crate::copies::{MAKE_ROOM, REPLACE_LOST, describe_stall};

const CHECK: &str = "data";

/// Reports whether all files have their copies. Returns `None` if the access key may not ask that,
/// which a later check reports.
pub(super) fn check(health: Result<HealthResponse, Error>) -> Option<Finding> {
    match health {
        Ok(health) => Some(check_file_counts(health)),
        Err(Error::Denied(_)) => None,
        Err(error) => Some(Finding::unknown(CHECK, error.to_string())),
    }
}

/// Returns the finding for the worst state that any file is in.
fn check_file_counts(health: HealthResponse) -> Finding {
    let detail = health.summary;
    let Some(files) = health.files else {
        let detail = format!("{detail} Try again later, or ask another node.");
        return Finding::unknown(CHECK, detail);
    };

    // `ls --lost` also lists damaged and unavailable files, which may come back. So deleting the
    // listed files is advised only if there are none of those.
    if files.lost > 0 && files.damaged == 0 && files.unavailable == 0 {
        let remedy = format!("`gossip-cdn ls --lost` lists the lost files; {REPLACE_LOST}");
        Finding::fault(CHECK, detail, remedy)
    } else if files.damaged > 0 {
        let remedy = "`gossip-cdn ls --lost` lists the files. The nodes keep their damaged \
                      copies, and keep trying to repair them. To repair one now, upload the \
                      same content again, or restore a backup as an additional node";
        Finding::fault(CHECK, detail, remedy)
    } else if files.unavailable > 0 {
        let remedy = "start the nodes that are down, because they may have the only copies, \
                      and bring back any disk that is offline or fails reads; `gossip-cdn ls \
                      --lost` lists the files. A node that has just started or joined may still \
                      find them on its disks. If nodes are gone for good, run `gossip-cdn member \
                      forget ID --yes`";
        Finding::fault(CHECK, detail, remedy)
    } else if files.under_replicated > 0 {
        let remedy = "`gossip-cdn ls --at-risk` lists the files. If a node has just joined, \
                      wait until it has its copies. Start any nodes that are down, or run \
                      `gossip-cdn member forget ID` if they are gone for good, so that nodes \
                      with free space rebuild their copies";
        Finding::warning(CHECK, detail, remedy)
    } else if health.counting {
        Finding::unknown(CHECK, detail)
    } else {
        Finding::fine(CHECK, detail)
    }
}

/// Checks that the nodes can hold the network's erasure code, and have room to convert to it. If
/// the network has none, may suggest one.
pub(super) fn check_code(placement: &PlacementResponse, stored: Storage) -> Option<Finding> {
    if let Some(why) = &placement.code_error {
        let detail = "the nodes can no longer hold their erasure code, so new files get whole \
                      copies, and lost shards may stay lost";
        return Some(Finding::fault("code", detail, why));
    }
    if let Some(stall) = describe_stall(stored) {
        return Some(Finding::warning("code", stall, MAKE_ROOM));
    }
    let Some(code) = &placement.code else {
        return suggest_code(placement, stored);
    };

    // Count the live nodes that offer space, except those of guests (invited owners), which are
    // recognized by having `owner_uses`.
    let live_nodes = placement
        .nodes
        .iter()
        .filter(|node| node.live && node.space > 0 && node.owner_uses.is_none())
        .count();
    let shards = code.parse::<Code>().ok()?.width();
    if live_nodes < shards {
        let detail = format!(
            "the {live_nodes} live nodes are too few for code={code}, so the missing shards cannot \
             be rebuilt"
        );
        let remedy = "start the nodes that are down, replace them, or set a smaller code";
        return Some(Finding::warning("code", detail, remedy));
    }

    let detail = format!(
        "code={code}; files take {} of {} of usable space",
        bytes(stored.bytes),
        bytes(placement.usable_space?)
    );
    Some(Finding::fine("code", detail))
}

/// Suggests the cheapest erasure code that the nodes can hold, if it would free more than a quarter
/// of the used space.
fn suggest_code(placement: &PlacementResponse, stored: Storage) -> Option<Finding> {
    let code: Code = placement.cheapest_code.as_ref()?.parse().ok()?;
    let copies: u64 = placement.copies.parse().ok()?;

    let size_as_copies = stored.codable_bytes.saturating_mul(copies);
    let size_as_shards = code
        .shard_size(stored.codable_bytes)
        .saturating_mul(code.width() as u64);
    let freed = size_as_copies.saturating_sub(size_as_shards);
    let used = stored.bytes.saturating_mul(copies);
    if freed <= used / 4 {
        return None;
    }

    let detail = format!(
        "`gossip-cdn data settings code={code}` would free about {}, and survive as many lost \
         nodes",
        bytes(freed)
    );
    Some(Finding::fine("code", detail))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::health::FileCounts;

    use super::*;
    use crate::Verdict;

    #[test]
    fn a_code_is_suggested_only_if_it_frees_a_quarter() {
        let placement = PlacementResponse {
            copies: "3".into(),
            cheapest_code: Some("4+2".into()),
            ..PlacementResponse::default()
        };
        let is_suggested = |codable_bytes| {
            check_code(
                &placement,
                Storage {
                    bytes: 1000,
                    codable_bytes,
                    ..Storage::default()
                },
            )
            .is_some()
        };
        assert_eq!([0, 450, 550].map(is_suggested), [false, false, true]);
    }

    #[test]
    fn an_old_count_is_never_fine_but_its_losses_still_count() {
        let safe = FileCounts::default();
        for (files, counting, verdict) in [
            (Some(safe), false, Verdict::Fine),
            (Some(safe), true, Verdict::Unknown),
            (None, true, Verdict::Unknown),
            (
                Some(FileCounts {
                    under_replicated: 1,
                    ..safe
                }),
                false,
                Verdict::Warning,
            ),
            (
                Some(FileCounts {
                    unavailable: 1,
                    ..safe
                }),
                false,
                Verdict::Fault,
            ),
            (Some(FileCounts { lost: 1, ..safe }), true, Verdict::Fault),
        ] {
            let health = HealthResponse {
                summary: String::new(),
                files,
                storage: None,
                counted: None,
                counting,
                partial: false,
            };
            assert_eq!(
                check(Ok(health)).unwrap().verdict,
                verdict,
                "{files:?}, {counting}"
            );
        }
    }
}
