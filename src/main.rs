//! The `gossip-cdn` binary: parses the command line and runs the command. Only this file ends the process.

use std::io::{self, Write};

use actix_web::rt::{System, SystemRunner};
use gossip_cdn::app::{self, RunError};
use gossip_cdn::cli::{self, Invocation, Misuse, USAGE};
use gossip_cdn::config::{BootstrapConfig, DemoConfig, NodeConfig};
use gossip_cdn_server::logging::{self, LogFormat};
use gossip_cdn_service::auth::{ACCESS_KEY, NO_SECRET};

/// jemalloc returns the memory of closed connections to the system within seconds; the C library's allocator keeps it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    // Keep the system until the process ends: a thread may still read standard input, and dropping the system would
    // wait for it.
    let (code, _system) = match cli::parse(std::env::args_os()) {
        Ok(Invocation::Node(config)) => (node(*config), None),
        Ok(Invocation::Bootstrap(config)) => (bootstrap(config), None),
        Ok(Invocation::Demo(config)) => (demo(config), None),
        Ok(Invocation::Print(text)) => (print(&text), None),
        Ok(Invocation::Client(command)) => {
            let system = System::new();
            (system.block_on(cli::run(command)), Some(system))
        }
        Err(Misuse::Arguments(error)) => (show(&error), None),
        Err(Misuse::Config(error)) => (complain(&error, USAGE), None::<SystemRunner>),
    };
    std::process::exit(code)
}

fn node(config: NodeConfig) -> i32 {
    let announce = |node: &app::RunningNode| {
        print(format!("listening on http://{} node {}\n", node.address, node.id).as_bytes());
    };
    serve(config.log_format, &config.log.clone(), app::run_node(config, announce))
}

fn bootstrap(config: BootstrapConfig) -> i32 {
    let announce = |address| {
        print(format!("listening on http://{address} bootstrap\n").as_bytes());
    };
    serve(config.log_format, &config.log, app::run_bootstrap(config.node, announce))
}

fn demo(config: DemoConfig) -> i32 {
    let announce = |demo: &app::RunningDemo| {
        let mut text = format!("listening on http://{} bootstrap\n", demo.bootstrap.address);
        for node in &demo.nodes {
            text.push_str(&format!("listening on http://{} node {}\n", node.address, node.id));
        }
        if let Some(node) = demo.nodes.first() {
            text.push_str(&format!(
                "\nEvery node is an S3 endpoint too. Try:\n  export AWS_ENDPOINT_URL=http://{} AWS_ACCESS_KEY_ID={ACCESS_KEY} \
                 AWS_SECRET_ACCESS_KEY={NO_SECRET} AWS_REGION=gossip\n  aws s3 cp README.md s3://demo/\n",
                node.address
            ));
        }
        print(text.as_bytes());
    };
    serve(config.log_format, &config.log.clone(), app::run_demo(config, announce))
}

/// Runs a server with a log, and returns the exit code.
fn serve(format: LogFormat, filter: &str, server: impl Future<Output = Result<(), RunError>>) -> i32 {
    let outcome = match logging::init(format, filter) {
        Ok(_log) => System::new().block_on(server),
        Err(error) => return complain(&error, USAGE),
    };
    match outcome {
        Ok(()) => 0,
        // The usage code tells a supervisor such as systemd not to restart a node that cannot start.
        Err(RunError::Start(error)) if !error.may_pass() => complain(&error, USAGE),
        Err(error) => complain(&error, 1),
    }
}

/// Prints the help, the version or the argument error.
fn show(error: &clap::Error) -> i32 {
    error.print().map_or(1, |()| error.exit_code())
}

fn print(text: &[u8]) -> i32 {
    let mut output = io::stdout().lock();
    output.write_all(text).and_then(|()| output.flush()).map_or(1, |()| 0)
}

/// Prints one sentence to standard error and returns `code`.
fn complain(error: &dyn std::fmt::Display, code: i32) -> i32 {
    writeln!(io::stderr(), "gossip-cdn: {error}").ok();
    code
}
