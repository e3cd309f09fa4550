//! The `gossip-cdn` program: parses the command line, and runs the daemon or a client command.
//!
//! The program takes its environment and its standard streams from the
//! [host](gossip_cdn_platform::host). It creates no runtime and never exits the process, so a test
//! can run it many times on one thread.

mod arguments;
mod output;
mod restore;
mod servers;

use std::ffi::OsString;
use std::path::Path;

use futures_util::future::LocalBoxFuture;
use gossip_cdn_cli::{USAGE, usage};
use gossip_cdn_daemon::demo::DemoCommand;

pub use self::arguments::definition;
use self::arguments::{Invocation, Misuse};
use self::output::{FAILED, fail, print, print_clap_message};

/// Runs the program to its end, and returns its exit code. `arguments` begins with the program's
/// name. The future must run in a `LocalSet` of tokio.
///
/// `definition` is the result of [`definition()`]. Clap reads the environment of the process, not
/// that of the host, so a caller on a simulated host first removes the flags' variables from it.
pub fn run(definition: clap::Command, arguments: Vec<OsString>) -> LocalBoxFuture<'static, i32> {
    Box::pin(async move {
        match arguments::parse(definition, arguments) {
            Ok(Invocation::Node(config)) => servers::run_node(*config).await,
            Ok(Invocation::Bootstrap(config)) => servers::run_bootstrap(config).await,
            Ok(Invocation::Demo(config)) => servers::run_demo(config).await,
            Ok(Invocation::ControlDemo(command)) => control_demo(command).await,
            Ok(Invocation::Restore(arguments, download)) => restore::run(arguments, download).await,
            Ok(Invocation::Manual(folder)) => write_manual(&folder),
            Ok(Invocation::Print(text)) => print(&text),
            Ok(Invocation::Client { command, is_json }) => {
                gossip_cdn_cli::run(command, is_json).await
            }
            Err(Misuse::Arguments(error)) => print_clap_message(&error),
            Err(Misuse::Config(error)) => fail(&error, USAGE),
        }
    })
}

/// Sends a command to a running demo, prints its answer, and returns the exit code.
async fn control_demo(command: DemoCommand) -> i32 {
    match command.run().await {
        Ok(lines) => print(format!("{}\n", lines.join("\n")).as_bytes()),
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
