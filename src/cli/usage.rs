//! Shapes the command line as a whole: the overview in `--help`, the short forms, and the tips for
//! unknown commands.
//!
//! 1. Every visible command is listed under exactly one heading.
//! 2. A short form is rewritten before parsing, so it behaves exactly like the command that it
//!    stands for.
//! 3. A tip never names a command that destroys something, because people paste tips without
//!    reading them.

mod reference;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, Error, Subcommand as _};

pub use self::reference::{reference, write_manual};
use crate::ClientCommand;

/// The headings of the overview, and the commands under each.
const HEADINGS: [(&str, &[&str]); 6] = [
    ("Servers", &["demo", "node", "bootstrap"]),
    (
        "Files",
        &["put", "get", "ls", "cp", "mv", "rm", "du", "share"],
    ),
    ("Web sites and caches", &["publish", "site", "traffic"]),
    ("Setup", &["bucket", "key", "import", "setup"]),
    (
        "Operation",
        &[
            "doctor", "status", "member", "disk", "data", "backup", "restore",
        ],
    ),
    ("Other commands", &["message", "completions"]),
];

/// The unlisted short forms, and the commands that they stand for.
const SHORT_FORMS: [(&str, [&str; 2]); 30] = [
    ("unshare", ["share", "revoke"]),
    ("login", ["key", "login"]),
    ("logout", ["key", "logout"]),
    ("apply", ["setup", "apply"]),
    ("export", ["setup", "export"]),
    ("host", ["setup", "host"]),
    ("webhook", ["bucket", "webhook"]),
    ("purge", ["site", "purge"]),
    ("tail", ["site", "tail"]),
    ("access-log", ["site", "access-log"]),
    ("dns", ["site", "dns"]),
    ("releases", ["site", "releases"]),
    ("rollback", ["site", "rollback"]),
    ("versions", ["data", "versions"]),
    ("holders", ["data", "holders"]),
    ("say", ["message", "say"]),
    ("history", ["message", "history"]),
    ("adopt-history", ["message", "adopt"]),
    ("members", ["member", "ls"]),
    ("ready", ["member", "ready"]),
    ("secret", ["member", "secret"]),
    ("invite", ["member", "invite"]),
    ("introduce", ["member", "introduce"]),
    ("drain", ["member", "drain"]),
    ("forget", ["member", "forget"]),
    ("expel", ["member", "expel"]),
    ("settings", ["data", "settings"]),
    ("scrub", ["data", "scrub"]),
    ("salvage", ["data", "salvage"]),
    ("recover", ["data", "recover"]),
];

/// The commands and aliases that delete, revoke or replace something, in any group.
const DESTRUCTIVE: &[&str] = &[
    "adopt",
    "confirm-time",
    "delete",
    "drain",
    "expel",
    "forget",
    "logout",
    "mv",
    "purge",
    "recover",
    "restore",
    "revoke",
    "rm",
    "rollback",
    "salvage",
];

/// What other tools call our commands.
const SYNONYMS: [(&str, &str); 3] = [("deploy", "publish"), ("serve", "node"), ("server", "node")];

/// Gives every client command the flag `--json`.
pub fn with_json(root: Command) -> Command {
    let flag = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .global(true)
        .help_heading("Output");
    let flag = flag.help("Print the results as JSON, one value on each line");
    root.mut_subcommands(|command| {
        if ClientCommand::has_subcommand(command.get_name()) {
            command.arg(&flag)
        } else {
            command
        }
    })
}

/// Whether a client command has got `--json`.
pub fn wants_json(root: &ArgMatches) -> bool {
    root.subcommand()
        .is_some_and(|(_, command)| command.get_flag("json"))
}

/// Makes the help of the top-level command list its subcommands under headings, which clap cannot
/// do itself.
pub fn with_headings(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or_default();
    let mut overview = String::new();
    for (heading, commands) in sections(&root) {
        overview += &format!("{header}{heading}:{header:#}\n");
        for command in commands {
            // The rest of the sentence is left to the command's own help.
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let summary = about.split(';').next().unwrap_or_default();
            overview += &format!(
                "  {literal}{:width$}{literal:#}  {summary}\n",
                command.get_name()
            );
        }
        overview.push('\n');
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} \
         {{usage}}\n\n{overview}{header}Options:{header:#}\n{{options}}{{after-help}}"
    ))
}

fn sections(
    root: &Command,
) -> impl Iterator<Item = (&'static str, impl Iterator<Item = &Command>)> {
    HEADINGS.into_iter().map(|(heading, names)| {
        (
            heading,
            names.iter().filter_map(|name| root.find_subcommand(name)),
        )
    })
}

/// Replaces a short form by the command that it stands for. The first argument is the name of the
/// program.
pub fn expand(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let at = if arguments.get(1).is_some_and(|word| word == "help") {
        2
    } else {
        1
    };
    let Some(name) = arguments.get(at) else {
        return arguments;
    };
    if let Some((_, words)) = SHORT_FORMS.iter().find(|(short, _)| name == short) {
        arguments.splice(at..=at, words.map(OsString::from));
    }
    arguments
}

/// Corrects the tip in the error for an unknown command. Other errors stay as they are.
pub fn with_safe_tip(mut error: Error) -> Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let typed = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string)
        .unwrap_or_default();
    let similar = if let Some(ContextValue::Strings(names)) =
        error.remove(ContextKind::SuggestedSubcommand)
    {
        names
    } else {
        Vec::new()
    };
    let tips: Vec<String> = match SYNONYMS.iter().find(|(synonym, _)| *synonym == typed) {
        Some((_, name)) => vec![(*name).to_owned()],
        None => similar
            .into_iter()
            .filter(|name| !DESTRUCTIVE.contains(&name.as_str()))
            .collect(),
    };
    if !tips.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(tips),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> Command {
        with_json(ClientCommand::augment_subcommands(Command::new(
            "gossip-cdn",
        )))
    }

    fn expanded(line: &str) -> Vec<OsString> {
        expand(line.split(' ').map(Into::into).collect())
    }

    #[test]
    fn every_short_form_stands_for_a_command_and_hides_none() {
        let root = root();
        for (short, [group, name]) in SHORT_FORMS {
            assert!(root.find_subcommand(short).is_none(), "{short}");
            assert!(
                root.find_subcommand(group)
                    .unwrap()
                    .find_subcommand(name)
                    .is_some(),
                "{short}"
            );
        }
    }

    #[test]
    fn only_the_name_of_the_command_is_rewritten() {
        assert_eq!(
            expanded("x members --watch"),
            ["x", "member", "ls", "--watch"]
        );
        assert_eq!(expanded("x help say"), ["x", "help", "message", "say"]);
        assert_eq!(expanded("x put history"), ["x", "put", "history"]);
        assert_eq!(expanded("x"), ["x"]);
    }

    #[test]
    fn a_tip_is_never_destructive() {
        let tip = |line: &str| {
            let error = with_safe_tip(root().try_get_matches_from(expanded(line)).unwrap_err());
            error
                .get(ContextKind::SuggestedSubcommand)
                .map(ToString::to_string)
                .unwrap_or_default()
        };
        assert_eq!([tip("x deploy"), tip("x doctr")], ["publish", "doctor"]);
        for line in [
            "x rmm",
            "x delet",
            "x member expl",
            "x member forgt",
            "x data recovr",
            "x key revok",
        ] {
            assert!(
                tip(line)
                    .split(", ")
                    .all(|name| !DESTRUCTIVE.contains(&name)),
                "{line}"
            );
        }
    }
}
