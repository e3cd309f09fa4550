//! The `gossip-cdn` binary: parses the command line, and runs the daemon or a client command.
//!
//! Only this file exits the process. `docs/architecture.md` is the map of the code.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use actix_web::rt::System;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use gossip_cdn_cli::{ClientCommand, DownloadArgs, USAGE, backup_url, download_backup, usage};
use gossip_cdn_daemon::config::{
    BootstrapConfig, ConfigError, DemoConfig, NodeArgs, NodeConfig, ROOT_KEY_HELP,
};
use gossip_cdn_daemon::demo::{Addresses, DemoCommand};
use gossip_cdn_daemon::{self as daemon, Announcement, RestoreArgs, RestoreError, RunError};
use gossip_cdn_server::logging::{self, LogFormat};
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET};

/// jemalloc returns the memory of closed connections to the system within seconds; the C library's
/// allocator keeps it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The exit code for a general failure.
const FAILED: i32 = 1;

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
                      --at \"2026-12-24 18:00\""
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
enum Invocation {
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
enum Misuse {
    /// The command line itself is wrong, or asks for help or the version.
    Arguments(clap::Error),
    /// A value is out of range, or the configuration file cannot be read.
    Config(ConfigError),
}

/// Returns clap's definition of all commands and their flags.
fn definition() -> clap::Command {
    usage::with_json(Cli::command())
}

/// Parses the command line. For the commands that serve, also reads the environment and the
/// configuration file.
fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Invocation, Misuse> {
    let arguments = usage::expand(arguments.into_iter().collect());
    let matches = usage::with_headings(definition())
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
            config.check().map_err(Misuse::Config)?;
            Invocation::Bootstrap(config)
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

fn main() {
    let exit_code = match parse(std::env::args_os()) {
        Ok(Invocation::Node(config)) => run_node(*config),
        Ok(Invocation::Bootstrap(config)) => run_bootstrap(config),
        Ok(Invocation::Demo(config)) => run_demo(config),
        Ok(Invocation::ControlDemo(command)) => control_demo(command),
        Ok(Invocation::Restore(arguments, download)) => restore(arguments, download),
        Ok(Invocation::Manual(folder)) => write_manual(&folder),
        Ok(Invocation::Print(text)) => print(&text),
        Ok(Invocation::Client { command, is_json }) => {
            let system = System::new();
            let exit_code = system.block_on(gossip_cdn_cli::run(command, is_json));
            // Exit without dropping the system, which would wait for any thread that still reads
            // standard input.
            std::process::exit(exit_code)
        }
        Err(Misuse::Arguments(error)) => print_clap_message(&error),
        Err(Misuse::Config(error)) => fail(&error, USAGE),
    };
    std::process::exit(exit_code)
}

/// Runs a node until it stops, and returns the exit code.
fn run_node(config: NodeConfig) -> i32 {
    let log_format = config.log_format;
    let log_filter = config.log.clone();
    serve(
        log_format,
        &log_filter,
        daemon::run_node(config, announce_node),
    )
}

/// Prints where a node listens, with its name, its console and its data folder. Scripts read the
/// first line.
fn announce_node(announcement: Announcement) {
    let Announcement {
        id,
        name,
        address,
        console,
        folder,
    } = announcement;
    // A wildcard address gets no scheme, because no browser could open it.
    let scheme = if address.ip().is_unspecified() {
        ""
    } else {
        "http://"
    };
    let mut text = format!("listening on {scheme}{address} node {id}\n");
    text += &format!("  name     {name}\n");
    text += &format!("  console  {console}\n");
    text += &format!("  data     {}\n", folder.display());
    print(text.as_bytes());
}

/// Runs a bootstrap node until it stops, and returns the exit code.
fn run_bootstrap(config: BootstrapConfig) -> i32 {
    let announce = |address| {
        print(format!("listening on http://{address} bootstrap\n").as_bytes());
    };
    let server = daemon::run_bootstrap(config.node, announce);
    serve(config.log_format, &config.log, server)
}

/// Runs a demo network until it stops, and returns the exit code.
fn run_demo(config: DemoConfig) -> i32 {
    let announce = |addresses: &Addresses| {
        print(demo_welcome(&config, addresses).as_bytes());
    };
    let servers = daemon::demo::run(config.clone(), &announce);
    serve(config.log_format, &config.log, servers)
}

/// Returns the text that lists the servers of a demo, and suggests what to try first.
fn demo_welcome(config: &DemoConfig, addresses: &Addresses) -> String {
    let mut text = format!(
        "The demo is running, with its data in {}. Ctrl-C stops it.\n\n",
        config.data.display()
    );
    text += &format!("  console    http://{}\n", addresses.console);
    for (name, address) in &addresses.nodes {
        text += &format!("  {name:9}  http://{address}\n");
    }
    text += &format!("  bootstrap  http://{}\n", addresses.bootstrap);

    let (_, node) = addresses.nodes[0];
    text += &format!(
        "\nOpen the console in a browser, to watch the nodes gossip, stop them and cut them off.\n\
         Or upload a file in another terminal. \
         Its link also works with the port of any other node:\n  \
         echo hello | curl -T - http://{node}/hello.txt\n\
         \nEvery node is an S3 endpoint too:\n  \
         export AWS_ENDPOINT_URL=http://{node} AWS_ACCESS_KEY_ID={DEMO_KEY} \
         AWS_SECRET_ACCESS_KEY={DEMO_SECRET} AWS_REGION=gossip\n  \
         aws --endpoint-url $AWS_ENDPOINT_URL s3 cp README.md s3://demo/\n"
    );

    if let Some(origin) = config.cached() {
        let url = format!("http://{}:{}/", DemoConfig::CACHED_NAME, node.port());
        text += &format!(
            "\nAll nodes are one cache in front of {origin}. \
             Try this twice with the path of a file, and look at Cache-Status:\n  \
             curl -s -o /dev/null -D - {url}\n\
             Then empty the cache:\n  \
             gossip-cdn purge {url} --prefix --node http://{node}\n"
        );
    }
    text
}

/// Sends a command to a running demo, prints its answer, and returns the exit code.
fn control_demo(command: DemoCommand) -> i32 {
    match System::new().block_on(command.run()) {
        Ok(lines) => print(format!("{}\n", lines.join("\n")).as_bytes()),
        Err(error) => fail(&error, FAILED),
    }
}

/// Prepares a data folder from a backup, and returns the exit code. A backup on another S3 server
/// is first downloaded into a folder, which is removed after a successful restore.
fn restore(mut arguments: RestoreArgs, download: DownloadArgs) -> i32 {
    let Some(url) = arguments.backup.as_deref().and_then(backup_url) else {
        return report_restore(daemon::restore(arguments));
    };

    let folder = match &download.download_to {
        Some(folder) => folder.clone(),
        None => arguments.data.with_added_extension("download"),
    };
    if let Err(error) =
        System::new().block_on(download_backup(url, download, arguments.previous, &folder))
    {
        return fail(&error, FAILED);
    }

    // The download has already chosen between the latest and the previous backup.
    arguments.backup = Some(folder.clone());
    arguments.previous = false;
    let result = daemon::restore(arguments);

    let is_download_removed = result.is_ok() && std::fs::remove_dir_all(&folder).is_ok();
    if !is_download_removed {
        note(&format!(
            "the decrypted backup is still in {}",
            folder.display()
        ));
    }
    report_restore(result)
}

/// Prints the result of a restore, and returns the exit code. A damaged backup counts as a failure.
fn report_restore(result: Result<daemon::Restored, RestoreError>) -> i32 {
    match result {
        Ok(restored) => {
            for line in &restored.notes {
                note(line);
            }
            if restored.is_damaged { FAILED } else { 0 }
        }
        Err(error @ RestoreError::Usage(_)) => fail(&error, USAGE),
        Err(error) => fail(&error, FAILED),
    }
}

/// Writes the manual pages into `folder`, and returns the exit code.
fn write_manual(folder: &Path) -> i32 {
    match usage::write_manual(definition(), folder) {
        Ok(()) => 0,
        Err(error) => {
            let folder = folder.display();
            let message = format!("cannot write the manual pages to {folder}: {error}");
            fail(&message, FAILED)
        }
    }
}

/// Starts the log, runs `server` until it stops, and returns the exit code.
fn serve(
    log_format: LogFormat,
    log_filter: &str,
    server: impl Future<Output = Result<(), RunError>>,
) -> i32 {
    let log_guard = match logging::init(log_format, log_filter) {
        Ok(guard) => guard,
        Err(error) => return fail(&error, USAGE),
    };
    let result = System::new().block_on(server);
    // Flush the log, so that an error message comes after its last line.
    drop(log_guard);

    match result {
        Ok(()) => 0,
        // The error is not temporary, so a restart would fail too. The usage code tells a
        // supervisor such as systemd not to try.
        Err(RunError::Start(error)) if !error.may_pass() => fail(&error, USAGE),
        Err(error) => fail(&error, FAILED),
    }
}

/// Prints the help, the version or the error in the arguments, and returns the exit code.
fn print_clap_message(error: &clap::Error) -> i32 {
    match error.print() {
        Ok(()) => error.exit_code(),
        Err(_) => FAILED,
    }
}

/// Writes `text` to standard output, and returns the exit code.
fn print(text: &[u8]) -> i32 {
    let mut output = io::stdout().lock();
    match output.write_all(text).and_then(|()| output.flush()) {
        Ok(()) => 0,
        Err(_) => FAILED,
    }
}

/// Prints a message to standard error. Ignores write errors.
fn note(message: &dyn Display) {
    writeln!(io::stderr(), "gossip-cdn: {message}").ok();
}

/// Prints `error` to standard error, and returns `exit_code`.
fn fail(error: &dyn Display, exit_code: i32) -> i32 {
    note(error);
    exit_code
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Invocation, Misuse> {
        parse(line.split(' ').map(Into::into))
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
                <= 27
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
    fn the_manual_and_the_reference_cover_the_visible_commands() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(write_manual(&folder.path().join("man1")), 0);
        let has_page = |name: &str| {
            folder
                .path()
                .join(format!("man1/gossip-cdn{name}.1"))
                .is_file()
        };
        assert_eq!(
            ["", "-put", "-member-drain", "-manual"].map(has_page),
            [true, true, true, false]
        );
        let reference = usage::reference(definition());
        for text in [
            "### gossip-cdn member drain\n",
            "| `--listen <ADDRESS>` |",
            "`GOSSIP_CDN_LISTEN`",
            "| `gossip-cdn members` |",
        ] {
            assert!(reference.contains(text), "{text}");
        }
        assert!(!reference.contains("gossip-cdn manual"));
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
