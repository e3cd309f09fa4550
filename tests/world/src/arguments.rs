//! Turns the environment of a simulated process into flags, because clap would read the real one.

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command};

use crate::Launch;

/// Returns a definition that reads no variables, and the arguments with the program's name and with
/// a flag for each variable that the definition would have read.
pub(crate) fn prepare(definition: Command, launch: &Launch) -> (Command, Vec<OsString>) {
    // Flags go before `--`, if there is one.
    let given = &launch.arguments;
    let end = given.iter().position(|argument| argument == "--");
    let (flags, rest) = given.split_at(end.unwrap_or(given.len()));

    let mut arguments = vec![definition.get_name().into()];
    arguments.extend_from_slice(flags);
    for command in named_commands(&definition, flags) {
        for option in command.get_arguments() {
            arguments.extend(flag_from_variable(option, launch));
        }
    }
    arguments.extend_from_slice(rest);
    (without_variables(definition), arguments)
}

/// Returns the program's command, and each subcommand that `arguments` name.
fn named_commands<'a>(definition: &'a Command, arguments: &[OsString]) -> Vec<&'a Command> {
    let mut commands = vec![definition];
    let mut current = definition;
    for argument in arguments {
        if let Some(subcommand) = current.find_subcommand(argument) {
            commands.push(subcommand);
            current = subcommand;
        }
    }
    commands
}

/// Returns the flag that has the effect of the variable of `option`, unless that variable is unset
/// or the flag is given already.
fn flag_from_variable(option: &Arg, launch: &Launch) -> Option<OsString> {
    let name = option.get_env()?;
    let (_, value) = launch.variables.iter().find(|(key, _)| key == name)?;
    let flag = format!("--{}", option.get_long()?);
    if values_of(&flag, &launch.arguments).next().is_some() {
        return None;
    }
    if option.get_action().takes_values() {
        return Some([OsStr::new(&flag), value].join(OsStr::new("=")));
    }
    let is_false = ["", "0", "false", "no", "off"]
        .map(OsStr::new)
        .contains(&&**value);
    (!is_false).then(|| flag.into())
}

/// Returns what follows each occurrence of `flag`, as `--flag VALUE` or as `--flag=VALUE`.
pub fn values_of<'a>(flag: &'a str, arguments: &'a [OsString]) -> impl Iterator<Item = &'a OsStr> {
    arguments
        .iter()
        .enumerate()
        .filter_map(move |(index, argument)| {
            if argument == flag {
                return Some(arguments.get(index + 1).map_or(OsStr::new(""), |next| next));
            }
            let value = argument.to_str()?.strip_prefix(flag)?.strip_prefix('=')?;
            Some(OsStr::new(value))
        })
}

fn without_variables(command: Command) -> Command {
    command
        .mut_args(|option| option.env(None))
        .mut_subcommands(without_variables)
}
