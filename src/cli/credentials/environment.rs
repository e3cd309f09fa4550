//! Reads the environment variables that name a key or the node on this machine.

/// Returns the value of an environment variable, or `None` if it is unset or empty.
#[expect(
    clippy::disallowed_methods,
    reason = "clap reads a variable only for a flag, and no flag may carry a secret"
)]
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
