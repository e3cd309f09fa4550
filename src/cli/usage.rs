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
        &["put", "get", "ls", "cp", "mv", "rm", "trash", "du", "share"],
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
const SHORT_FORMS: [(&str, [&str; 2]); 31] = [
    ("unshare", ["share", "revoke"]),
    ("login", ["key", "login"]),
    ("logout", ["key", "logout"]),
    ("access", ["key", "access"]),
    ("audit", ["key", "audit"]),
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
    ("recover", ["data", "recover"]),
];

/// The commands and aliases that delete, revoke or replace something, in any group.
const DESTRUCTIVE: &[&str] = &[
    "adopt",
    "confirm-time",
    "delete",
    "drain",
    "empty",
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
    "rotate",
    "uninvite",
];

/// What other tools call our commands.
const SYNONYMS: [(&str, &str); 3] = [("deploy", "publish"), ("serve", "node"), ("server", "node")];

/// Gives every client command the flag `--json`.
pub fn with_json(root: Command) -> Command {
    let flag = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .global(true)
        .help_heading("Output")
        .help("Print the results as JSON, one value on each line");
    root.mut_subcommands(|command| {
        if ClientCommand::has_subcommand(command.get_name()) {
            command.arg(&flag)
        } else {
            command
        }
    })
}

/// Returns whether the user has passed `--json`. Call it only for a client command.
pub fn wants_json(root: &ArgMatches) -> bool {
    root.subcommand()
        .is_some_and(|(_, command)| command.get_flag("json"))
}

/// Makes the help of the top-level command list its subcommands under headings, which clap cannot
/// do itself.
pub fn with_headings(root: Command) -> Command {
    // Formatting a style with `{}` turns it on, and with `{:#}` turns it off.
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let name_width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or_default();

    let mut overview = String::new();
    for (heading, commands) in sections(&root) {
        overview += &format!("{header}{heading}:{header:#}\n");
        for command in commands {
            let name = command.get_name();
            let summary = summary_of(command);
            overview += &format!("  {literal}{name:name_width$}{literal:#}  {summary}\n");
        }
        overview.push('\n');
    }

    // The doubled braces become the placeholders of clap's template.
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n\
         {overview}{header}Options:{header:#}\n{{options}}{{after-help}}"
    ))
}

/// Returns the description of a command up to its first semicolon. The rest is left to the
/// command's own help.
fn summary_of(command: &Command) -> String {
    let about = command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default();
    about.split(';').next().unwrap_or_default().to_owned()
}

/// Returns each heading of the overview, with the subcommands of `root` that are listed under it.
fn sections(root: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut sections = Vec::new();
    for (heading, names) in HEADINGS {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name));
        sections.push((heading, commands.collect()));
    }
    sections
}

/// Replaces a short form, such as `members`, by the command that it stands for, such as
/// `member ls`. The first argument is the name of the program.
pub fn expand(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let is_help = arguments.get(1).is_some_and(|word| word == "help");
    // In `gossip-cdn help members`, the command comes one word later.
    let position = if is_help { 2 } else { 1 };
    let Some(command) = arguments.get(position) else {
        return arguments;
    };
    if let Some((_, long_form)) = SHORT_FORMS.iter().find(|(short, _)| command == short) {
        arguments.splice(position..=position, long_form.map(OsString::from));
    }
    arguments
}

/// Corrects clap's suggestions in the error for an unknown command: suggests our name for a known
/// synonym, and never a destructive command. Other errors stay as they are.
pub fn with_safe_tip(mut error: Error) -> Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let unknown_command = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string)
        .unwrap_or_default();

    let mut suggestions = Vec::new();
    if let Some(ContextValue::Strings(similar)) = error.remove(ContextKind::SuggestedSubcommand) {
        suggestions = similar;
        suggestions.retain(|name| !DESTRUCTIVE.contains(&name.as_str()));
    }
    if let Some(&(_, name)) = SYNONYMS
        .iter()
        .find(|(synonym, _)| *synonym == unknown_command)
    {
        suggestions = vec![name.to_owned()];
    }

    if !suggestions.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(suggestions),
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
