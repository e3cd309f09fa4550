//! Raises the process's limit on open files (`RLIMIT_NOFILE`). Each connection uses a file
//! descriptor, as does each stored file being read.

use gossip_cdn_platform::host;

/// Raises the soft limit to the hard limit and returns it; `None` if it is unknown or unlimited.
///
/// Shells and service managers start programs with a limit of 1024, for those that use `select(2)`.
/// This program does not.
pub(super) fn raise() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    if host::is_simulated() {
        return None;
    }
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return limit.current;
    }

    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the open file limit");
            limit.current
        }
    }
}

/// Returns the current limit, or `None` if there is none, as on a simulated host.
pub(super) fn limit() -> Option<u64> {
    if host::is_simulated() {
        return None;
    }
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_may_open_what_the_system_allows_and_no_more_is_asked_for_again() {
        let allowed = raise();
        assert_eq!(
            allowed,
            rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum
        );
        assert_eq!(raise(), allowed);
    }
}
