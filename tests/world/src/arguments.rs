//! Gives clap the environment of a simulated process, because it would read the real one.

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command};

/// Returns a definition that reads no variables. Where one of `variables` would have been read, its
/// value is the default instead.
pub(crate) fn with_variables(command: Command, variables: &[(OsString, OsString)]) -> Command {
    command
        .mut_args(|option| with_variable(option, variables))
        .mut_subcommands(|subcommand| with_variables(subcommand, variables))
}

fn with_variable(option: Arg, variables: &[(OsString, OsString)]) -> Arg {
    let is_read = |(name, _): &&(OsString, OsString)| option.get_env() == Some(name);
    let Some((_, value)) = variables.iter().find(is_read) else {
        return option.env(None);
    };
    // clap takes only a default that lives forever.
    let value: &'static OsStr = Box::leak(value.clone().into_boxed_os_str());
    option.env(None).default_value(value)
}
