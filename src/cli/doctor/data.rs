//! The first check of `doctor`: whether the files of the whole network have their copies, and at
//! what cost.

use gossip_cdn_model::layout::code::Code;
use gossip_cdn_schema::health::{HealthResponse, Storage};
use gossip_cdn_schema::placement::PlacementResponse;

use super::Finding;
use crate::error::CommandError;
use crate::health::REPLACE_LOST;
use crate::screen::bytes;

const CHECK: &str = "data";

/// `None` if the key may not ask, which a later check reports.
pub(super) fn check(health: Result<HealthResponse, CommandError>) -> Option<Finding> {
    let HealthResponse {
        summary: detail,
        files,
        counting,
        ..
    } = match health {
        Ok(health) => health,
        Err(CommandError::Denied(_)) => return None,
        Err(error) => return Some(Finding::unknown(CHECK, error.to_string())),
    };
    let Some(files) = files else {
        return Some(Finding::unknown(
            CHECK,
            format!("{detail} Try again later, or ask another node."),
        ));
    };
    // The list has all three kinds of files, so deleting is advised only if none of them can come
    // back.
    Some(
        if files.lost > 0 && files.damaged + files.unavailable == 0 {
            Finding::fault(
                CHECK,
                detail,
                format!("`gossip-cdn ls --lost` lists the lost files; {REPLACE_LOST}"),
            )
        } else if files.damaged > 0 {
            let remedy = "`gossip-cdn ls --lost` lists the files. The nodes keep their damaged \
                          copies, and keep trying to repair them. To repair one now, upload the \
                          same content again, or restore a backup as an additional node";
            Finding::fault(CHECK, detail, remedy)
        } else if files.unavailable > 0 {
            let remedy = "start the nodes that are down, because they may have the only copies, \
                          and bring back any disk that is offline or fails reads; `gossip-cdn ls \
                          --lost` lists the files. If these nodes are gone for good, run \
                          `gossip-cdn member forget ID --yes`";
            Finding::fault(CHECK, detail, remedy)
        } else if files.under_replicated > 0 {
            let remedy = "`gossip-cdn ls --at-risk` lists the files. If a node has just joined, \
                          wait until it has its copies. Start any nodes that are down, or run \
                          `gossip-cdn member forget ID` if they are gone for good, so that nodes \
                          with free space rebuild their copies";
            Finding::warning(CHECK, detail, remedy)
        } else if counting {
            Finding::unknown(CHECK, detail)
        } else {
            Finding::fine(CHECK, detail)
        },
    )
}

/// Whether the nodes can hold their erasure code. Without one, suggests a code that would free a
/// quarter of the space.
pub(super) fn code(placement: &PlacementResponse, stored: Storage) -> Option<Finding> {
    if let Some(why) = &placement.code_error {
        let detail = "the nodes can no longer hold their erasure code, so new files get whole \
                      copies, and lost shards may stay lost";
        return Some(Finding::fault("code", detail, why));
    }
    if let Some(code) = &placement.code {
        let live = placement
            .nodes
            .iter()
            .filter(|node| node.live && node.space > 0 && node.owner_uses.is_none())
            .count();
        if live < code.parse::<Code>().ok()?.width() {
            let detail = format!(
                "the {live} live nodes are too few for code={code}, so the missing shards cannot \
                 be rebuilt"
            );
            return Some(Finding::warning(
                "code",
                detail,
                "start the nodes that are down, replace them, or set a smaller code",
            ));
        }
        let detail = format!(
            "code={code}; files take {} of {} of usable space",
            bytes(stored.bytes),
            bytes(placement.usable_space?)
        );
        return Some(Finding::fine("code", detail));
    }
    let code: Code = placement.cheapest_code.as_ref()?.parse().ok()?;
    let copies: u64 = placement.copies.parse().ok()?;
    let as_shards = code
        .shard_size(stored.codable_bytes)
        .saturating_mul(code.width() as u64);
    let freed = stored
        .codable_bytes
        .saturating_mul(copies)
        .saturating_sub(as_shards);
    let detail = format!(
        "`gossip-cdn data settings code={code}` would free about {}, and survive as many lost \
         nodes",
        bytes(freed)
    );
    (freed > stored.bytes.saturating_mul(copies) / 4).then(|| Finding::fine("code", detail))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::health::FileCounts;

    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn a_code_is_suggested_only_if_it_frees_a_quarter() {
        let placement = PlacementResponse {
            copies: "3".into(),
            cheapest_code: Some("4+2".into()),
            ..PlacementResponse::default()
        };
        let is_suggested = |codable_bytes| {
            code(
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
