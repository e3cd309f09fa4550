//! Reads the environment variables that name a key or the node on this machine.

use gossip_cdn_platform::process;

/// Returns the value of an environment variable, or `None` if it is unset, empty or not Unicode.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = process::variable(name)?.into_string().ok()?;
    (!value.is_empty()).then_some(value)
}
