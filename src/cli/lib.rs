//! The client subcommands of `gossip-cdn`, such as `put`, `get` and `doctor`.
//!
//! They call a node through [`gossip_cdn_client`]. Results go to standard output; notes and
//! progress bars go to standard error.
//!
//! The modules:
//!
//! - `credentials`: which node is called, which key is sent, and saved keys
//! - `put`, `get`, `files`: uploads and downloads; listing, copying, moving, deleting and measuring
//!   files
//! - `trash`: listing, restoring and erasing deleted files
//! - `bucket`, `site`: buckets, and sites with their caches, DNS and traffic
//! - `network`, `doctor`, `placement`, `disks`: a node's state, members, diagnosis,
//!   replication settings, and the disks of a node
//! - `health`: files that lack copies, and scrubbing; recovery from a lost majority
//! - `backup`: copying a running node into a folder or to another S3 server, and reading the
//!   generations there
//! - `owners`, `access_keys`, `shares`: the network secret, invitations, expulsions, access keys
//!   and shared links
//! - `setup`: setup files
//! - `import`, `remote`: copying from another S3 server; the client for that server
//! - `messages`: the message history
//! - `usage`: the overview in `--help`, short forms, manual pages and the reference
//! - `screen`, `error`: output, and exit codes

mod access_keys;
mod backup;
mod bucket;
mod credentials;
mod disks;
mod doctor;
mod error;
mod files;
mod get;
mod health;
mod import;
mod messages;
mod network;
mod owners;
mod placement;
mod put;
mod remote;
mod screen;
mod setup;
mod shares;
mod site;
mod trash;
pub mod usage;

use address::NodeUrl;
use clap::Subcommand;
use credentials::Connection;
use error::{CommandError, Tally};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_client::{address, client, connector};
use health::scrub;
use screen::Screen;

pub use self::backup::{DownloadArgs, RestoreSource};
pub use self::credentials::local_node::secrets as configured_secrets;
pub use self::error::exit_code;
use self::files::copy::Originals;
use self::health::recover;
use self::owners::secret;

/// The exit code for wrong usage, including a configuration value out of range.
pub const USAGE: i32 = 2;

/// A command that sends requests to a node.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Upload files, folders or standard input; prints one link per line
    #[command(
        alias = "upload",
        after_help = "Example: gossip-cdn put photo.jpg holidays/\n         gossip-cdn put \
                      holidays/ --to photos/2026\n         tar c src | gossip-cdn put - --name \
                      src.tar --copies 2"
    )]
    Put(put::PutArgs),
    /// Download and verify blobs or folders, or print them with `cat`; partial downloads resume
    #[command(
        alias = "download",
        after_help = "Example: gossip-cdn get \
                      http://127.0.0.1:7701/blobs/67e55044-10b1-426f-9247-bb680e5fe0c8 \
                      -o photo.jpg\n         \
                      gossip-cdn get photos/2026/ -o holidays/\n         \
                      gossip-cdn get 67e55044-10b1-426f-9247-bb680e5fe0c8 -o big.iso \
                      --from http://127.0.0.1:7701,http://127.0.0.1:7702"
    )]
    Get(get::GetArgs),
    /// List a bucket or a folder, or describe a file with `stat`; without a path, list the buckets
    /// and the blobs outside them
    #[command(
        alias = "list",
        after_help = "Example: gossip-cdn ls photos/2026\n         gossip-cdn ls --name photo \
                      --all"
    )]
    Ls(files::list::LsArgs),
    /// Print files to standard output
    #[command(hide = true, after_help = "Example: gossip-cdn cat notes/todo.txt")]
    Cat(get::CatArgs),
    /// Show the size, type and version of a file, or the settings of a bucket
    #[command(
        hide = true,
        after_help = "Example: gossip-cdn stat photos/2026/beach.jpg"
    )]
    Stat(files::stat::StatArgs),
    /// Copy files or folders to, from or between buckets
    ///
    /// Write ./PATH for this machine and s3://BUCKET/PATH for a bucket. Both marks can be left out
    /// if only one of the two exists.
    #[command(
        after_help = "Example: gossip-cdn cp beach.jpg s3://photos/2026/\n         gossip-cdn cp \
                      -r s3://photos/2026 .\n         gossip-cdn cp -r photos/2026 archive/"
    )]
    Cp(files::copy::CopyArgs),
    /// Move or rename a stored file or folder; each file is deleted after it was copied
    #[command(after_help = "Example: gossip-cdn mv photos/IMG_1.jpg photos/2026/beach.jpg")]
    Mv(files::copy::CopyArgs),
    /// Delete files or folders; they stay in the trash for a while, unless it is off
    #[command(
        alias = "delete",
        after_help = "Example: gossip-cdn rm -r photos/2025 --dry-run"
    )]
    Rm(files::remove::RmArgs),
    /// List, restore and erase deleted and overwritten files
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn trash restore photos/2026 --since 10m"
    )]
    Trash(trash::TrashCommand),
    /// Show what uses the space; sizes are those of one uncompressed copy
    #[command(after_help = "Example: gossip-cdn du photos")]
    Du(files::space::DuArgs),
    /// List, create and remove buckets, and change their settings and webhooks
    #[command(
        after_help = "Example: gossip-cdn bucket create photos\n         gossip-cdn bucket public \
                      photos"
    )]
    Bucket(bucket::BucketArgs),
    /// Publish a folder as the new release of a web site; switches all nodes at once, and prints
    /// the site's links
    ///
    /// Only changed files are sent. If the command fails or is interrupted, the site stays as it
    /// was. The files _redirects and _headers in the folder, and the project's netlify.toml, set
    /// its rules.
    #[command(
        after_help = "Example: gossip-cdn publish dist/ blog --domain www.example.org\n         \
                      gossip-cdn publish dist/ blog --preview pr-7"
    )]
    Publish(site::releases::PublishArgs),
    /// Back up the network into a folder or to another S3 server, and get files back; each run adds
    /// a generation, and copies only the contents that are new
    ///
    /// A generation shows one moment, and has all files, access keys and shared links. It contains
    /// secret keys, so a locked node gives it only to its admin key: run the command on the node's
    /// machine. An interrupted run leaves the earlier generations intact. To bring back a whole
    /// node, see `gossip-cdn restore`.
    #[command(after_help = "Example: gossip-cdn backup /mnt/backups/cdn\n         \
        gossip-cdn backup https://s3.example.org/backups/cdn --recipient age1...\n         \
        gossip-cdn backup get /mnt/backups/cdn photos/2026/ --at 41 -o holidays/")]
    Backup(backup::BackupArgs),
    /// Copy the buckets of another S3 server, with their settings, versions, tags and locks; prints
    /// what is not kept
    ///
    /// It never writes to the other server, and never overwrites what a client has written here.
    /// The same command resumes an import that was interrupted. Lifecycle rules and events take
    /// effect when the import has ended.
    #[command(
        after_help = "Example: gossip-cdn import http://10.0.0.9:9000 --users iam.zip --follow"
    )]
    Import(import::ImportArgs),
    /// Keep the buckets, keys, sites and webhooks in a file, and set the host names of the APIs
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn setup apply setup.toml --dry-run"
    )]
    Setup(SetupCommand),
    /// Show the status of a node
    #[command(after_help = "Example: gossip-cdn status --node http://127.0.0.1:7702 --json")]
    Status(network::status::StatusArgs),
    /// Issue and revoke access keys; see who has `access`, and the `audit` trail
    #[command(after_help = "Example: gossip-cdn key create shop --bucket shop")]
    Key(access_keys::KeyArgs),
    /// Create, list and revoke links that open a file or a folder without a key, or take uploads
    #[command(
        after_help = "Example: gossip-cdn share 67e55044-10b1-426f-9247-bb680e5fe0c8 \
                      --for 24h\n         \
                      gossip-cdn share photos/2026 --upload 10GB --read"
    )]
    Share(shares::ShareArgs),
    /// Diagnose a node, and suggest a fix for each problem
    #[command(after_help = "Example: gossip-cdn doctor --node http://127.0.0.1:7702")]
    Doctor(doctor::DoctorArgs),
    /// Put the nodes in front of a web server, and manage the rules, releases, cache, logs and DNS
    /// of sites
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn site create shop --domain shop.example.org \
                      --origin http://10.0.0.5:8080"
    )]
    Site(site::SiteCommand),
    /// Show the requests, the hit rate, the reasons for misses and the top paths of all nodes
    #[command(after_help = "Example: gossip-cdn traffic www --since 24h")]
    Traffic(site::traffic::TrafficArgs),
    /// Send messages to all nodes, and read their history
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn message history --follow"
    )]
    Message(MessageCommand),
    /// List, invite and remove the members of the network
    #[command(subcommand, after_help = "Example: gossip-cdn member ls --watch")]
    Member(MemberCommand),
    /// Set the copies or an erasure code, verify stored data, and recover from losses
    #[command(subcommand, after_help = "Example: gossip-cdn data settings copies=2")]
    Data(DataCommand),
    /// List, add and remove the disks of a node
    #[command(subcommand, after_help = "Example: gossip-cdn disk add /mnt/disk4")]
    Disk(disks::DiskCommand),
}

/// The subcommands of `setup`.
#[derive(Debug, Subcommand)]
pub enum SetupCommand {
    /// Make the buckets, keys, sites and webhooks match a file; prints the difference
    ///
    /// The command can be repeated. It never removes a bucket, and removes other things only with
    /// --prune. Write a secret as { from_env = "NAME" } or { from_file = "PATH" }.
    #[command(after_help = "Example: gossip-cdn setup apply setup.toml --dry-run")]
    Apply(setup::ApplyArgs),
    /// Print the buckets, keys, sites and webhooks as a file for `apply`; it has no secrets
    #[command(after_help = "Example: gossip-cdn setup export > setup.toml")]
    Export(setup::ExportArgs),
    /// Set the host names under which all nodes serve the APIs and the console
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn setup host add s3.example.org"
    )]
    Host(site::hosts::HostCommand),
}

/// The subcommands of `message`.
#[derive(Debug, Subcommand)]
pub enum MessageCommand {
    /// Send a message to all nodes, which keep it in their history permanently; prints the
    /// message's id
    #[command(
        after_help = "Example: gossip-cdn message say 'the release is out' --wait\n         \
                      gossip-cdn message say - --ordered --type application/json < decision.json"
    )]
    Say(messages::SayArgs),
    /// Read the message history
    #[command(after_help = "Example: gossip-cdn message history --follow")]
    History(messages::HistoryArgs),
    /// Switch a node to another message history, for example after two networks were joined
    #[command(
        after_help = "Example: gossip-cdn message adopt 67e55044-10b1-426f-9247-bb680e5fe0c8"
    )]
    Adopt(messages::AdoptArgs),
}

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members of the network, as a node sees them
    #[command(after_help = "Example: gossip-cdn member ls --watch")]
    Ls(network::MembersArgs),
    /// Check that a node is ready to serve; exits with 0 if it is
    ///
    /// Asks GET /readyz, and needs no key. Use it as the health check of a container.
    #[command(after_help = "Example: gossip-cdn member ready --node http://127.0.0.1:7702")]
    Ready(network::ReadyArgs),
    /// Print the settings with which nodes form a private network; without a running node, a new
    /// network secret
    ///
    /// On the machine of a running node, it prints that network's secret, its peers and the root
    /// key. Give these settings to all nodes, also to those that run already.
    #[command(
        after_help = "Example: gossip-cdn member secret b.example.org c.example.org\n         \
                      gossip-cdn member secret --new"
    )]
    Secret(secret::SecretArgs),
    /// Invite nodes or another owner to a closed network; prints the command to run on the new
    /// nodes
    #[command(
        after_help = "Example: gossip-cdn member invite --nodes 5 --for 7d\n         gossip-cdn \
                      member invite --owner ada"
    )]
    Invite(owners::InviteArgs),
    /// Revoke invitations; the nodes that have joined with them stay
    #[command(after_help = "Example: gossip-cdn member uninvite GCDNDF0A9FA17C1C8D6E")]
    Uninvite(owners::UninviteArgs),
    /// Make a node call another one, and keep trying until it answers
    ///
    /// Use it when a new node cannot reach the members that its invitation names, for example
    /// because they are behind NAT. In a closed network, the other node still needs an invitation.
    #[command(after_help = "Example: gossip-cdn member introduce http://203.0.113.7:7701")]
    Introduce(network::IntroduceArgs),
    /// Move a node's copies, vote and relays to other nodes, and wait until it can be shut down
    #[command(after_help = "Example: gossip-cdn member drain box41")]
    Drain(placement::DrainArgs),
    /// Remove dead or departed members from the member list of every node
    #[command(after_help = "Example: gossip-cdn member forget box41 5f0a9fa1")]
    Forget(network::ForgetArgs),
    /// Permanently expel nodes, or a guest owner and all its nodes, from a closed network
    ///
    /// Use it for a stolen machine; for a broken one, use `forget`. An expelled node knows its
    /// owner's secrets. So expelling one of your own nodes invalidates all your issued keys, and
    /// you must replace the network secret and the root key. The command lists these keys, and asks
    /// for confirmation.
    #[command(after_help = "Example: gossip-cdn member expel box41")]
    Expel(owners::ExpelArgs),
}

/// The subcommands of `data`.
#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Show or change the replication factor, the erasure code, the delay before an offline node's
    /// data is rebuilt, and how long files stay in the trash
    #[command(after_help = "Example: gossip-cdn data settings copies=2 away=30m")]
    Settings(placement::SettingsArgs),
    /// List the current versions of a blob and explain which one is served
    #[command(
        after_help = "Example: gossip-cdn data versions 67e55044-10b1-426f-9247-bb680e5fe0c8"
    )]
    Versions(files::inspect::BlobArgs),
    /// List the nodes that have a durable copy of a blob
    #[command(after_help = "Example: gossip-cdn data holders 67e55044-10b1-426f-9247-bb680e5fe0c8")]
    Holders(files::inspect::BlobArgs),
    /// Verify all data stored on a node, and repair damaged files from other nodes
    #[command(after_help = "Example: gossip-cdn data scrub --node http://127.0.0.1:7702")]
    Scrub(scrub::ScrubArgs),
    /// Let the remaining nodes go on after a majority of the voting nodes is lost for good
    ///
    /// The live nodes merge what they know, and become the voters of a new history. Writes that
    /// only the lost nodes knew may be lost. Prints the blobs and objects whose content is on no
    /// live node.
    #[command(after_help = "Example: gossip-cdn data recover --node http://127.0.0.1:7702 --yes")]
    Recover(recover::RecoverArgs),
    /// List the deleted files that a recovery has brought back
    ///
    /// Only a node that had applied their deletes, and has come back after the recovery, knows
    /// them. `gossip-cdn doctor` at that node reports them until they are deleted, overwritten or
    /// kept.
    #[command(after_help = "Example: gossip-cdn data returned --node http://127.0.0.1:7702")]
    Returned(health::returned::ReturnedArgs),
    /// Confirm that the time is right, so that files expire and locks end again
    ///
    /// A node doubts the time after a clock has jumped, or after clocks have disagreed;
    /// `gossip-cdn doctor` reports that. The command shows the time on this machine, and asks. The
    /// node refuses it if the voters have another time.
    #[command(after_help = "Example: gossip-cdn data confirm-time")]
    ConfirmTime(health::time::ConfirmTimeArgs),
}

/// Runs a client command, prints its error if it fails, and returns the exit code. Must be called
/// inside an actix system.
pub fn run(command: ClientCommand, is_json: bool) -> LocalBoxFuture<'static, i32> {
    Box::pin(run_unboxed(command, is_json))
}

/// Passes a client command to the module that implements it, and returns the exit code.
async fn run_unboxed(command: ClientCommand, is_json: bool) -> i32 {
    let screen = Screen::new(is_json);
    let outcome = match command {
        ClientCommand::Put(arguments) => put::run(&screen, arguments).await,
        ClientCommand::Get(arguments) => get::run(&screen, arguments).await,
        ClientCommand::Cat(arguments) => get::cat(&screen, arguments).await,
        ClientCommand::Stat(arguments) => files::stat::run(&screen, arguments).await,
        ClientCommand::Ls(arguments) => files::list::run(&screen, arguments).await,
        ClientCommand::Rm(arguments) => files::remove::run(&screen, arguments).await,
        ClientCommand::Cp(arguments) => files::copy::run(&screen, arguments, Originals::Keep).await,
        ClientCommand::Mv(arguments) => {
            files::copy::run(&screen, arguments, Originals::Delete).await
        }
        ClientCommand::Du(arguments) => files::space::run(&screen, arguments).await,
        ClientCommand::Bucket(arguments) => bucket::run(&screen, arguments).await,
        ClientCommand::Publish(arguments) => site::releases::publish(&screen, arguments).await,
        ClientCommand::Site(command) => site::run(&screen, command).await,
        ClientCommand::Traffic(arguments) => site::traffic::run(&screen, arguments).await,
        ClientCommand::Backup(arguments) => backup::run(&screen, arguments).await,
        ClientCommand::Import(arguments) => Box::pin(import::run(&screen, arguments)).await,
        ClientCommand::Status(arguments) => network::status::run(&screen, arguments).await,
        ClientCommand::Key(arguments) => access_keys::run(&screen, arguments).await,
        ClientCommand::Share(arguments) => shares::run(&screen, arguments).await,
        ClientCommand::Doctor(arguments) => doctor::run(&screen, arguments).await,
        ClientCommand::Trash(command) => trash::run(&screen, command).await,
        ClientCommand::Disk(command) => disks::run(&screen, command).await,
        ClientCommand::Setup(command) => run_setup(&screen, command).await,
        ClientCommand::Message(command) => run_message(&screen, command).await,
        ClientCommand::Member(command) => run_member(&screen, command).await,
        ClientCommand::Data(command) => run_data(&screen, command).await,
    };

    match outcome {
        Ok(tally) => tally.exit_code(),
        Err(error) => {
            // A reader that closes the pipe early, such as `head`, is not worth a message.
            if error != CommandError::ReaderGone {
                screen.error(&error.to_string());
            }
            exit_code(&error)
        }
    }
}

/// Runs a subcommand of `setup`.
async fn run_setup(screen: &Screen, command: SetupCommand) -> Outcome {
    match command {
        SetupCommand::Apply(arguments) => setup::apply(screen, arguments).await,
        SetupCommand::Export(arguments) => setup::export(screen, arguments).await,
        SetupCommand::Host(command) => site::hosts::run(screen, command).await,
    }
}

/// Runs a subcommand of `message`.
async fn run_message(screen: &Screen, command: MessageCommand) -> Outcome {
    match command {
        MessageCommand::Say(arguments) => messages::say(screen, arguments).await,
        MessageCommand::History(arguments) => messages::history(screen, arguments).await,
        MessageCommand::Adopt(arguments) => messages::adopt(arguments).await,
    }
}

/// Runs a subcommand of `member`.
async fn run_member(screen: &Screen, command: MemberCommand) -> Outcome {
    match command {
        MemberCommand::Ls(arguments) => network::members(screen, arguments).await,
        MemberCommand::Ready(arguments) => network::ready(arguments).await,
        MemberCommand::Secret(arguments) => secret::run(screen, arguments).await,
        MemberCommand::Invite(arguments) => owners::invite(screen, arguments).await,
        MemberCommand::Uninvite(arguments) => owners::uninvite(screen, arguments).await,
        MemberCommand::Introduce(arguments) => network::introduce(screen, arguments).await,
        MemberCommand::Drain(arguments) => placement::drain(screen, arguments).await,
        MemberCommand::Forget(arguments) => network::forget(screen, arguments).await,
        MemberCommand::Expel(arguments) => owners::expel(screen, arguments).await,
    }
}

/// Runs a subcommand of `data`.
async fn run_data(screen: &Screen, command: DataCommand) -> Outcome {
    match command {
        DataCommand::Settings(arguments) => placement::settings(screen, arguments).await,
        DataCommand::Versions(arguments) => files::inspect::versions(screen, arguments).await,
        DataCommand::Holders(arguments) => files::inspect::holders(screen, arguments).await,
        DataCommand::Scrub(arguments) => scrub::run(screen, arguments).await,
        DataCommand::Recover(arguments) => recover::run(screen, arguments).await,
        DataCommand::Returned(arguments) => health::returned::run(screen, arguments).await,
        DataCommand::ConfirmTime(arguments) => health::time::confirm(screen, arguments).await,
    }
}

/// The result of a command: the errors that it has already reported, or the error that stopped it.
type Outcome = Result<Tally, CommandError>;
