//! The first check of `doctor`: whether the files of the whole network have their copies.

use gossip_cdn_schema::health::HealthResponse;

use super::Finding;
use crate::error::CommandError;
use crate::health::REPLACE_LOST;

const CHECK: &str = "data";

/// `None` if the key may not ask, which a later check reports.
pub(super) fn check(health: Result<HealthResponse, CommandError>) -> Option<Finding> {
    let HealthResponse { summary: detail, files, counting, .. } = match health {
        Ok(health) => health,
        Err(CommandError::Denied(_)) => return None,
        Err(error) => return Some(Finding::unknown(CHECK, error.to_string())),
    };
    let Some(files) = files else { return Some(Finding::unknown(CHECK, format!("{detail} Try again later, or ask another node."))) };
    Some(if files.lost > 0 {
        Finding::fault(CHECK, detail, format!("`gossip-cdn ls --lost` lists the lost files; {REPLACE_LOST}"))
    } else if files.unavailable > 0 {
        let remedy = "start the nodes that are down, because they may have the only copies; `gossip-cdn ls --lost` lists the files. If \
            these nodes are gone for good, run `gossip-cdn member forget ID --yes`";
        Finding::fault(CHECK, detail, remedy)
    } else if files.under_replicated > 0 {
        let remedy = "`gossip-cdn ls --at-risk` lists the files. If a node has just joined, wait until it has its copies. Start \
            any nodes that are down, or run `gossip-cdn member forget ID` if they are gone for good, so that nodes with free space rebuild \
            their copies";
        Finding::warning(CHECK, detail, remedy)
    } else if counting {
        Finding::unknown(CHECK, detail)
    } else {
        Finding::fine(CHECK, detail)
    })
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::health::FileCounts;

    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn an_old_count_is_never_fine_but_its_losses_still_count() {
        let safe = FileCounts::default();
        for (files, counting, verdict) in [
            (Some(safe), false, Verdict::Fine),
            (Some(safe), true, Verdict::Unknown),
            (None, true, Verdict::Unknown),
            (Some(FileCounts { under_replicated: 1, ..safe }), false, Verdict::Warning),
            (Some(FileCounts { unavailable: 1, ..safe }), false, Verdict::Fault),
            (Some(FileCounts { lost: 1, ..safe }), true, Verdict::Fault),
        ] {
            let health = HealthResponse { summary: String::new(), files, counted: None, counting, partial: false };
            assert_eq!(check(Ok(health)).unwrap().verdict, verdict, "{files:?}, {counting}");
        }
    }
}
