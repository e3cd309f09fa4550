//! Runs the commands that serve until they are stopped: `node`, `bootstrap` and `demo`.

use gossip_cdn_cli::USAGE;
use gossip_cdn_daemon::config::{BootstrapConfig, DemoConfig, NodeConfig};
use gossip_cdn_daemon::demo::Addresses;
use gossip_cdn_daemon::{self as daemon, Announcement, RunError};
use gossip_cdn_server::logging::{self, LogFormat};
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET};

use crate::output::{FAILED, fail, print};

/// Runs a node until it stops, and returns the exit code.
pub(crate) async fn run_node(config: NodeConfig) -> i32 {
    let log_format = config.log_format;
    let log_filter = config.log.clone();
    serve(
        log_format,
        &log_filter,
        daemon::run_node(config, announce_node),
    )
    .await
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
pub(crate) async fn run_bootstrap(config: BootstrapConfig) -> i32 {
    let announce = |address| {
        print(format!("listening on http://{address} bootstrap\n").as_bytes());
    };
    let server = daemon::run_bootstrap(config.node, announce);
    serve(config.log_format, &config.log, server).await
}

/// Runs a demo network until it stops, and returns the exit code.
pub(crate) async fn run_demo(config: DemoConfig) -> i32 {
    let announce = |addresses: &Addresses| {
        print(demo_welcome(&config, addresses).as_bytes());
    };
    let servers = daemon::demo::run(config.clone(), &announce);
    serve(config.log_format, &config.log, servers).await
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

/// Starts the log, runs `server` until it stops, and returns the exit code.
async fn serve(
    log_format: LogFormat,
    log_filter: &str,
    server: impl Future<Output = Result<(), RunError>>,
) -> i32 {
    let log_guard = match logging::init(log_format, log_filter) {
        Ok(guard) => guard,
        Err(error) => return fail(&error, USAGE),
    };
    let result = server.await;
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
