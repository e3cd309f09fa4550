//! Defines the command line, and turns the arguments into an [`Invocation`].

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use gossip_cdn_cli::{ClientCommand, DownloadArgs, usage};
use gossip_cdn_daemon::RestoreArgs;
use gossip_cdn_daemon::config::{
    BootstrapConfig, ConfigError, DemoConfig, NodeArgs, NodeConfig, ROOT_KEY_HELP,
};
use gossip_cdn_daemon::demo::DemoCommand;

#[derive(Debug, Parser)]
#[command(
    name = "gossip-cdn",
    version,
    about = "A self-hosted CDN and S3-compatible object store: upload to any node, download from \
             every node",
    after_help = "Example: gossip-cdn demo, and in another terminal: gossip-cdn put \
                  photo.jpg\n\n`gossip-cdn COMMAND --help` describes a command and its flags.",
    arg_required_else_help = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    #[command(after_help = format!(
        "Example: gossip-cdn node --listen 127.0.0.1:7701 --data ./node-1\n\n{ROOT_KEY_HELP}"
    ))]
    Node(Box<NodeArgs>),
    /// Run a bootstrap node, which introduces new nodes to a network
    #[command(
        after_help = "Example: gossip-cdn bootstrap --listen 127.0.0.1:7700 --data ./bootstrap"
    )]
    Bootstrap(BootstrapConfig),
    /// Run a small network in one process, to try it out; the subcommands control a demo that is
    /// running
    #[command(
        after_help = "Example: gossip-cdn demo --nodes 5\n         gossip-cdn demo cut node-3",
        args_conflicts_with_subcommands = true
    )]
    Demo {
        #[command(flatten)]
        config: DemoConfig,
        #[command(subcommand)]
        command: Option<DemoCommand>,
    },
    /// Prepare a data folder from a backup; then start the node on it
    ///
    /// The restored node has the files, access keys and shared links of the backup, and a new id.
    /// In a network, it first catches up with the others, so nothing that was deleted or revoked
    /// since the backup comes back. If half of the voters or more are restored, run
    /// `gossip-cdn data recover --yes` once when they have started. A node that is the whole
    /// network does not need that.
    #[command(
        after_help = "Example: gossip-cdn restore /mnt/backups/node-1 --data ./node-1\n         \
                      gossip-cdn restore --in-place --data ./copy-of-node-1\n\nTo put a folder of \
                      a bucket back to an earlier time: gossip-cdn bucket restore photos/2026 \
                      --at \"2026-12-24 18:00\"\nTo undo a delete: gossip-cdn trash restore \
                      photos/2026 --since 10m"
    )]
    Restore {
        #[command(flatten)]
        arguments: RestoreArgs,
        #[command(flatten)]
        download: DownloadArgs,
    },
    /// Print a completion script for a shell
    #[command(after_help = "Example: gossip-cdn completions bash > \
                            ~/.local/share/bash-completion/completions/gossip-cdn")]
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the manual pages of all commands into a folder
    #[command(
        hide = true,
        after_help = "Example: gossip-cdn manual /usr/local/share/man/man1"
    )]
    Manual {
        /// Folder for the pages; it is created if necessary
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Print a reference of all commands and flags in Markdown
    #[command(
        hide = true,
        after_help = "Example: gossip-cdn reference > commands.md"
    )]
    Reference,
    #[command(flatten)]
    Client(ClientCommand),
}

/// What the command line asks for.
pub(crate) enum Invocation {
    /// Serve as a node.
    Node(Box<NodeConfig>),
    /// Serve as a bootstrap node.
    Bootstrap(BootstrapConfig),
    /// Serve as a small network.
    Demo(DemoConfig),
    /// Change or show a running demo.
    ControlDemo(DemoCommand),
    /// Prepare a data folder.
    Restore(RestoreArgs, DownloadArgs),
    /// Write the manual pages into this folder.
    Manual(PathBuf),
    /// Print these bytes and exit.
    Print(Vec<u8>),
    /// Run a client command; see [`gossip_cdn_cli::run`].
    Client {
        command: ClientCommand,
        is_json: bool,
    },
}

/// Why the command line gives no [`Invocation`].
pub(crate) enum Misuse {
    /// The command line itself is wrong, or asks for help or the version.
    Arguments(clap::Error),
    /// A value is out of range, or the configuration file cannot be read.
    Config(ConfigError),
}

/// Returns clap's definition of all commands and their flags.
pub fn definition() -> clap::Command {
    usage::with_json(Cli::command())
}

/// Parses `arguments` as `command` defines them. For the commands that serve, also reads the
/// environment and the configuration file.
pub(crate) fn parse(
    command: clap::Command,
    arguments: Vec<OsString>,
) -> Result<Invocation, Misuse> {
    let arguments = usage::expand(arguments);
    let matches = usage::with_headings(command)
        .try_get_matches_from(arguments)
        .map_err(|error| Misuse::Arguments(usage::with_safe_tip(error)))?;
    let cli = Cli::from_arg_matches(&matches).map_err(Misuse::Arguments)?;

    Ok(match cli.command {
        Command::Node(flags) => {
            let config = NodeConfig::resolve(*flags, |flag| is_on_command_line(&matches, flag))
                .map_err(Misuse::Config)?;
            Invocation::Node(Box::new(config))
        }
        Command::Bootstrap(config) => {
            Invocation::Bootstrap(config.resolve().map_err(Misuse::Config)?)
        }
        Command::Demo { config, command } => match command {
            Some(command) => Invocation::ControlDemo(command),
            None => {
                config.check().map_err(Misuse::Config)?;
                Invocation::Demo(config)
            }
        },
        Command::Restore {
            arguments,
            download,
        } => Invocation::Restore(arguments, download),
        Command::Completions { shell } => Invocation::Print(completions(shell)),
        Command::Manual { folder } => Invocation::Manual(folder),
        Command::Reference => Invocation::Print(usage::reference(definition()).into_bytes()),
        Command::Client(command) => Invocation::Client {
            command,
            is_json: usage::wants_json(&matches),
        },
    })
}

/// Returns whether a flag of `node` was given on the command line, rather than in the environment
/// or not at all.
fn is_on_command_line(matches: &ArgMatches, flag: &str) -> bool {
    let Some(node) = matches.subcommand_matches("node") else {
        return false;
    };
    node.value_source(flag) == Some(ValueSource::CommandLine)
}

fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition(), "gossip-cdn", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use gossip_cdn_cli::USAGE;

    use super::*;

    fn parsed(line: &str) -> Result<Invocation, Misuse> {
        parse(definition(), line.split(' ').map(Into::into).collect())
    }

    #[test]
    fn the_definition_of_the_command_line_is_sound() {
        definition().debug_assert();
    }

    #[test]
    fn every_command_shows_an_example() {
        for command in definition().get_subcommands() {
            assert!(
                command
                    .get_after_help()
                    .is_some_and(|help| help.to_string().starts_with("Example: gossip-cdn ")),
                "{command}"
            );
            assert!(command.get_about().is_some(), "{command}");
        }
    }

    #[test]
    fn the_overview_lists_every_visible_command_once() {
        let Err(Misuse::Arguments(help)) = parsed("gossip-cdn --help") else {
            panic!("no help")
        };
        for command in definition().get_subcommands() {
            assert_eq!(
                help.to_string().matches(&format!("\n  {command} ")).count(),
                usize::from(!command.is_hide_set()),
                "{command}"
            );
        }
    }

    #[test]
    fn the_help_stays_short_and_begins_with_the_common_flags() {
        let root = definition();
        assert!(
            root.get_subcommands()
                .filter(|command| !command.is_hide_set())
                .count()
                <= 28
        );
        let headings = Vec::from_iter(
            root.find_subcommand("node")
                .unwrap()
                .get_arguments()
                .filter_map(clap::Arg::get_help_heading),
        );
        assert_eq!(
            (
                headings[0],
                headings
                    .iter()
                    .filter(|heading| **heading == "Common")
                    .count()
            ),
            ("Common", 10)
        );
    }

    #[test]
    fn json_is_a_flag_of_client_commands_at_every_depth() {
        for line in [
            "du",
            "share a-bucket/",
            "member invite",
            "site dns ls",
            "purge http://example.org/",
        ] {
            assert!(
                matches!(
                    parsed(&format!("gossip-cdn {line} --json")),
                    Ok(Invocation::Client { is_json: true, .. })
                ),
                "{line}"
            );
            assert!(
                matches!(
                    parsed(&format!("gossip-cdn {line}")),
                    Ok(Invocation::Client { is_json: false, .. })
                ),
                "{line}"
            );
        }
    }

    #[test]
    fn every_flag_of_a_node_has_a_heading() {
        for flag in definition()
            .find_subcommand("node")
            .unwrap()
            .get_arguments()
        {
            assert!(
                flag.get_help_heading().is_some() || flag.is_hide_set(),
                "{}",
                flag.get_id()
            );
        }
    }

    #[test]
    fn wrong_calls_are_told_from_requests_for_help() {
        let code = |line| match parsed(line) {
            Err(Misuse::Arguments(error)) => error.exit_code(),
            Err(Misuse::Config(_)) => USAGE,
            Ok(_) => -1,
        };
        assert_eq!(code("gossip-cdn --version"), 0);
        assert_eq!(code("gossip-cdn put --help"), 0);
        assert_eq!(code("gossip-cdn help put"), 0);
        for wrong in [
            "gossip-cdn",
            "gossip-cdn fly",
            "gossip-cdn get",
            "gossip-cdn get x",
            "gossip-cdn ls --node nowhere",
            "gossip-cdn demo --nodes 0",
            "gossip-cdn bootstrap --host a/b",
            "gossip-cdn bootstrap --cluster ",
        ] {
            assert_eq!(code(wrong), USAGE, "{wrong}");
        }
    }

    #[test]
    fn every_shell_gets_its_completions() {
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let Ok(Invocation::Print(script)) = parsed(&format!("gossip-cdn completions {shell}"))
            else {
                panic!("{shell}")
            };
            assert!(
                String::from_utf8(script).unwrap().contains("holders"),
                "{shell}"
            );
        }
    }
}
