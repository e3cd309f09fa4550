//! Runs the program: as a child process, or in virtual time as a simulated one.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use gossip_cdn_world::{Launch, Machine, Process, is_virtual};

use crate::overtime::Running;
use crate::{PATIENCE, eventually};

/// The program of a command in virtual time. No such file exists, so that a test cannot start a
/// real process by mistake, which would not reach the simulated nodes.
const SIMULATED: &str = "gossip-cdn-in-virtual-time";

/// The binary, which is node, bootstrap node and client.
pub fn node_binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(find_binary);
    &PATH
}

/// Finds the binary in the folder of this program's profile. Cargo puts a test somewhere below it.
fn find_binary() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    own.ancestors()
        .map(|folder| folder.join("gossip-cdn"))
        .find(|path| path.is_file())
        .expect("the package gossip-cdn must be built in the same profile as this program")
}

/// The command that runs the binary, without arguments. See [`isolate`].
pub fn node_command() -> Command {
    let mut command = if is_virtual() {
        Command::new(SIMULATED)
    } else {
        Command::new(node_binary())
    };
    isolate(&mut command);
    command
}

/// Hides the developer's own settings, keys, saved logins and certificate authorities from a
/// command. Variables that are set later still apply.
pub fn isolate(command: &mut Command) -> &mut Command {
    let is_setting = |name: &str| {
        ["AWS_", "MINIO_", "GOSSIP_CDN_", "S3_BUCKET"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_setting)) {
        command.env_remove(name);
    }
    command
        .env("SSL_CERT_FILE", "/dev/null")
        .env_remove("SSL_CERT_DIR");
    // Without this variable, the command line would look in the home folder.
    command.env(
        "XDG_CONFIG_HOME",
        std::env::temp_dir().join(format!("gossip-cdn-no-config-{}", std::process::id())),
    )
}

/// The command that runs a bootstrap node, without its flags.
pub fn bootstrap_command() -> Command {
    let mut command = node_command();
    command.arg("bootstrap");
    command
}

/// Starts a [`node_command`] in virtual time, on `machine`. Of the command, only the arguments and
/// the variables count. `log` gets a copy of its standard error.
pub fn simulate(command: &Command, machine: &Machine, input: &[u8], log: Option<File>) -> Process {
    assert_eq!(
        command.get_program(),
        SIMULATED,
        "this needs a real process"
    );
    assert_eq!(command.get_current_dir(), None, "this needs a real process");
    let arguments: Vec<OsString> = command.get_args().map(Into::into).collect();
    let mut variables = Vec::new();
    for (name, value) in command.get_envs() {
        variables.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }

    let mut folders: Vec<PathBuf> = values_of("--data", &arguments).map(Into::into).collect();
    for disk in values_of("--disk", &arguments) {
        // A size may follow the path.
        let path = disk.to_str().unwrap().split('=').next();
        folders.extend(path.map(PathBuf::from));
    }
    let launch = Launch {
        arguments,
        variables,
        input: input.to_vec(),
        folders,
        log,
    };
    Process::start(machine, launch)
}

/// Returns the argument after each occurrence of `flag`.
fn values_of<'a>(flag: &'a str, arguments: &'a [OsString]) -> impl Iterator<Item = &'a OsStr> {
    let pairs = arguments.array_windows();
    pairs.filter_map(move |[name, value]| (name == flag).then_some(value.as_os_str()))
}

/// Runs a [`node_command`] with `input` as its standard input, and waits until it has ended.
pub fn output_of(command: &mut Command, input: &[u8]) -> Output {
    if is_virtual() {
        return wait_with_output(&simulate(command, &Machine::of_test(), input, None));
    }
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let _running = Running::new(&child);
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // The command need not read its input.
        scope.spawn(move || stdin.write_all(input).ok());
        child.wait_with_output().unwrap()
    })
}

fn wait_with_output(process: &Process) -> Output {
    Output {
        status: process.wait(),
        stdout: process.stdout(),
        stderr: process.stderr(),
    }
}

/// Runs a program that must refuse to start, and returns its error: one sentence, with exit code 2.
/// If the program starts after all, it is killed.
pub fn refusal(command: &mut Command) -> String {
    let output = if is_virtual() {
        let process = simulate(command, &Machine::of_test(), &[], None);
        eventually("the program ends", || process.try_wait().is_some());
        wait_with_output(&process)
    } else {
        output_within_patience(command)
    };
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(output.stdout.is_empty());
    assert_eq!(said.trim().lines().count(), 1, "one sentence: {said}");
    said
}

/// Runs a child process, and kills it if it has not ended after [`PATIENCE`].
fn output_within_patience(command: &mut Command) -> Output {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let start = Instant::now();
    while child.try_wait().unwrap().is_none() && start.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(child.kill());
    child.wait_with_output().unwrap()
}
