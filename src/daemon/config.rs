//! Builds and validates a node's configuration. The sources are, from highest to lowest precedence:
//! flags, `GOSSIP_CDN_*` environment variables, a TOML file, defaults.
//!
//! 1. Only this module and the clap definition of the command line read the environment.
//! 2. An invalid value is rejected before anything is opened or created: a one-sentence error gives
//!    the flag and the remedy, and the process exits with code 2. An unknown key in the file is
//!    also rejected.
//! 3. Keys in the file are the flag names, with `_` instead of `-`. A repeatable flag is a list in
//!    the file.

mod bootstraps;
mod checks;
mod demo;
mod disks;
mod dns;
mod flags;
mod hosts;
mod join;
mod lan;
mod limits;
mod minio_volume;
mod openness;
pub(crate) mod paths;
mod peers;
mod rates;
mod remote_tier;
mod root_key;
mod secret;
mod tls;
mod warnings;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use gossip_cdn_dns::DnsConfig;
use gossip_cdn_platform::host;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::admission::{Invitation, RoutineChange};
use gossip_cdn_protocol::model::layout::{CopyCount, PlacementConfig};
use gossip_cdn_protocol::model::member::{MAX_NAME, is_node_name};
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_server::logging::LogFormat;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_server::transport::TrustedProxies;
use gossip_cdn_service::auth::FAILED_LOGINS;
use gossip_cdn_store::{Pace, Reserve};

use self::checks::check_names;
pub use self::demo::DemoConfig;
pub use self::flags::NodeArgs;
pub use self::lan::LanSetting;
pub use self::openness::{OldBlobs, Openness};
pub use self::remote_tier::{Provider, RemoteTierConfig};
pub use self::root_key::{ConfiguredKey, ROOT_KEY_HELP};
pub use self::secret::Secrets;
use crate::acme::AcmeSettings;

/// Default address of the bootstrap node.
pub const BOOTSTRAP: &str = "http://127.0.0.1:7700";
/// Default name of the cluster.
pub const CLUSTER: &str = "gossip-cdn";

/// Where a node listens by default, unless it is locked and knows of a node on another machine.
pub(crate) const LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7701);
/// Default time from the start of one scrub to the start of the next.
const SCRUB_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3600);

/// A setting that cannot be used: one sentence that names the flag and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

/// The configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The name under which people see the node.
    pub name: String,
    /// Whether the operator has chosen that name. Only a chosen name can show that the node
    /// replaces another one.
    pub is_name_given: bool,
    /// Where to listen, if the operator has chosen that; port 0 takes a free one.
    pub listen: Option<SocketAddr>,
    /// A second address at which the node serves the same.
    pub also_listen: Option<SocketAddr>,
    /// The data folder; if `None`, one named after the port, which is known only when it is bound.
    pub data: Option<PathBuf>,
    /// Base URLs of bootstrap nodes; empty with `--no-bootstrap`.
    pub bootstrap: Vec<String>,
    /// Whether `bootstrap` is only the default. A node of a closed network then uses no bootstrap
    /// node.
    pub is_bootstrap_default: bool,
    /// Whether to found a closed network, if the node belongs to none.
    pub closed: bool,
    /// The invitation to a closed network, or why `--join` cannot be used. A node that has joined
    /// does not need it any more.
    pub join: Option<Result<Invitation, ConfigError>>,
    /// The network secret, and the one that it replaces.
    pub secrets: Option<Secrets>,
    /// The change of the network secret that keeps access keys and shared links.
    pub routine_change: Option<RoutineChange>,
    /// The hosts and ports of the nodes that this one looks for, which may include itself.
    pub peers: Vec<String>,
    /// The base URL under which other nodes reach this one, if it does not follow from `listen`.
    pub advertise: Option<String>,
    /// The public base URL of this node, if it has a fixed one.
    pub public_url: Option<String>,
    /// The files of the certificate for clients, and of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The certificates that the node gets by itself instead. Without either, clients can use plain
    /// HTTP only.
    pub acme: Option<AcmeSettings>,
    /// For how long browsers are to use only HTTPS for sites and origins.
    pub hsts: Option<Duration>,
    /// Where to listen for plain HTTP, only to redirect it to HTTPS.
    pub redirect_from: Option<SocketAddr>,
    /// The node's name server, and the addresses at which visitors reach the node.
    pub dns: DnsConfig,
    /// The name of the cluster.
    pub cluster: String,
    /// The group or broadcast address of heartbeats on the local network; none are exchanged if
    /// `None`.
    pub lan: Option<SocketAddrV4>,
    /// Whether to found a message history, if the node belongs to none.
    pub found: bool,
    /// The id of the open network that the node joins when it meets it.
    pub merge_into: Option<NetworkId>,
    /// Most nodes that vote on the order of writes and messages.
    pub voters: usize,
    /// Whether this node may become a voter.
    pub votes: bool,
    /// Bytes a second that this node relays for each calling member; 0 for no limit.
    pub relay_rate: u64,
    /// Host names that requests may use, besides IP addresses, `localhost` and the advertised name.
    pub hosts: Vec<String>,
    /// Other origins whose pages may write here.
    pub allow_origin: Vec<String>,
    /// The key that locks the node.
    pub key: Option<ConfiguredKey>,
    /// A key of Amazon's in the AWS variables. It counts only if it is the root key already.
    pub amazon_key: Option<ConfiguredKey>,
    /// Whether the node may start without the root key of its last start.
    pub drops_root_key: bool,
    /// To whom the operator has opened the node, if `--open` is set.
    pub open: Option<Openness>,
    /// What becomes of the blobs of an open network that is locked, if the operator has said so.
    pub old_blobs: Option<OldBlobs>,
    /// The empty keys and unknown variables, each with its fault. They may have been meant to lock
    /// the node.
    pub suspect_settings: Vec<String>,
    /// The buckets that S3 clients need not create.
    pub buckets: Vec<String>,
    /// Whether the buckets that this node creates ignore ACLs.
    pub ignore_acls: bool,
    /// Whether a new blob outside buckets is public unless its upload says otherwise.
    pub public_blobs: bool,
    /// Whether the node accepts keys that come by plain HTTP from public addresses.
    pub plain_keys: bool,
    /// The content of the setup file to apply at the start.
    pub setup: Option<Setup>,
    /// Whether the node replaces its key.
    pub new_key: bool,
    /// Largest blob that the node accepts, in bytes.
    pub max_blob: u64,
    /// Most uploads at the same time.
    pub max_uploads: usize,
    /// Most connections, if the operator has chosen a number.
    pub max_connections: Option<usize>,
    /// How many logins of one address may fail in a minute; 0 for no limit.
    pub failed_logins: u32,
    /// The proxies that may name a client's address.
    pub trusted_proxies: TrustedProxies,
    /// How long to wait for clients.
    pub client_timeout: ClientTimeout,
    /// Disk space kept free.
    pub reserve: Reserve,
    /// Most bytes of blocks; if `None`, only the disk limits them.
    pub space: Option<u64>,
    /// The disks that take the large files from the data folder.
    pub disks: Vec<gossip_cdn_store::DiskSetting>,
    /// The object store behind the disk.
    pub remote_tier: Option<RemoteTierConfig>,
    /// The copies of a network that this node founds.
    pub copies: CopyCount,
    /// The zone of this node.
    pub zone: Option<String>,
    /// The repair rate of the whole node in bytes per second, if the operator has set one.
    pub repair_rate: Option<u64>,
    /// The time from the start of one scrub to that of the next, unless automatic scrubs are off.
    pub scrub_interval: Option<Duration>,
    /// The scrub's rate for the whole node in bytes per second, if the operator has set one.
    pub scrub_rate: Option<u64>,
    /// How much of the log is kept, and for how long tombstones are.
    pub retention: Retention,
    /// Memory for the database's pages, in bytes.
    pub cache_bytes: usize,
    /// Threads that serve HTTP; one for each processor if `None`.
    pub workers: Option<usize>,
    /// Whether the node keeps statistics of its traffic.
    pub has_statistics: bool,
    /// Format of the log.
    pub log_format: LogFormat,
    /// Filter of the log.
    pub log: String,
    /// Risks in the configuration, which the node logs when it starts.
    pub warnings: Vec<String>,
    /// The URL of the demo's console, if the node is part of a demo. The node's own console links
    /// to it.
    pub demo_console: Option<String>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self::resolve(NodeArgs::default(), |_| false).expect("the default configuration is valid")
    }
}

impl NodeConfig {
    /// Merges flags, environment variables and the configuration file, and validates the result.
    ///
    /// `flags` holds both flags and variables. `is_on_command_line` gets the name of one of its
    /// fields, and returns whether that value came from a flag.
    pub fn resolve(
        mut flags: NodeArgs,
        is_on_command_line: impl Fn(&str) -> bool,
    ) -> Result<Self, ConfigError> {
        if let Some(path) = &mut flags.config {
            *path = paths::file("--config", path, paths::current_folder())?;
        }
        let file = match &flags.config {
            Some(path) => flags::read_file(path)?,
            None => NodeArgs::default(),
        };
        let mut args = flags.clone().merge(file.clone());
        let misplaced_data = paths::resolve(&mut args, &flags)?;

        let remote_tier = args.remote_tier.as_deref().map(RemoteTierConfig::new);
        let remote_tier = remote_tier.transpose()?;
        let mut key = root_key::find(&flags.key_variables, &file, remote_tier.is_some())?;
        let join_base = paths::base(&flags, flags.join.as_ref());
        let join = args.join.as_ref().map(|given| join::read(given, join_base));
        let secrets = secret::find(&flags.secret_variables, &file)?;
        let mut warnings = warnings::find(&flags, &is_on_command_line, &file, key.is_some());
        warnings.extend(misplaced_data);
        let bootstraps = bootstraps::read(&flags, &is_on_command_line, &file)?;
        let rates = rates::read(&args.rate)?;
        let dns = dns::read(&args, rates.dns)?;
        let lan = lan::read(&args)?;
        let cache_bytes = limits::cache_bytes(&args)?;
        hosts::check(&args.host)?;

        let config = Self {
            is_name_given: args.name.is_some(),
            name: node_name(args.name.as_deref())?,
            listen: args.listen,
            also_listen: args.also_listen,
            secrets,
            peers: peers::read(&args.peers, args.listen.unwrap_or(LISTEN).port())?,
            is_bootstrap_default: bootstraps.is_none(),
            bootstrap: bootstraps.unwrap_or_else(|| vec![BOOTSTRAP.into()]),
            closed: args.closed,
            join,
            advertise: args.advertise.as_deref().map(trim_url),
            public_url: args.public_url.as_deref().map(trim_url),
            certificate: tls::certificate_files(&args)?,
            acme: tls::acme_settings(&args)?,
            hsts: args.hsts.map(|span| span.0),
            redirect_from: args.redirect_from,
            dns,
            lan,
            found: args.found || args.closed,
            merge_into: args.merge_into,
            relay_rate: rates.relay,
            voters: limits::voters(&args)?,
            votes: !args.no_vote,
            allow_origin: args.allow_origin.iter().map(|url| trim_url(url)).collect(),
            amazon_key: key.take_if(|key| key.is_of_amazon()),
            key,
            drops_root_key: args.drop_root_key,
            open: args.open,
            old_blobs: args.old_blobs,
            suspect_settings: warnings::suspect_settings(&args),
            buckets: bucket_names(&args.s3_bucket),
            ignore_acls: args.ignore_acls,
            public_blobs: args.public_blobs,
            plain_keys: args.plain_keys,
            setup: args.apply.as_deref().map(secret::read_setup).transpose()?,
            routine_change: secret::routine_change(&args)?,
            new_key: args.new_key,
            max_blob: limits::max_blob(&args)?,
            max_uploads: limits::max_uploads(&args)?,
            max_connections: limits::max_connections(&args)?,
            failed_logins: args.failed_logins.unwrap_or(FAILED_LOGINS),
            trusted_proxies: trusted_proxies(&args.trusted_proxy)?,
            client_timeout: limits::client_timeout(&args, rates.min_upload)?,
            reserve: limits::reserve(&args),
            space: args.space.map(|size| size.0),
            disks: disks::read(&args.disk, remote_tier.is_some())?,
            remote_tier,
            copies: args.copies.unwrap_or(CopyCount::USUAL),
            zone: args.zone.clone(),
            repair_rate: rates.repair,
            retention: retention(&args),
            scrub_interval: scrub_interval(&args),
            scrub_rate: rates.scrub,
            cache_bytes,
            workers: limits::workers(&args)?,
            data: args.data,
            cluster: args.cluster.unwrap_or_else(|| CLUSTER.into()),
            hosts: args.host,
            has_statistics: !args.no_statistics,
            log_format: args.log_format.unwrap_or_default(),
            log: args.log.unwrap_or_else(|| "info".into()),
            warnings,
            demo_console: None,
        };
        config.check()?;
        minio_volume::refuse(&config)?;
        Ok(config)
    }

    /// Returns whether the configuration locks the node. A node of a closed network is locked in
    /// any case.
    pub fn locks(&self) -> bool {
        self.key.is_some() || self.closed || self.join.is_some() || self.secrets.is_some()
    }

    /// Returns whether `--open` asks for an open node.
    pub(crate) fn asks_to_be_open(&self) -> bool {
        matches!(self.open, Some(Openness::Local | Openness::Public))
    }

    /// Returns whether the operator has chosen an address that other machines may reach.
    pub(crate) fn listens_beyond_loopback(&self) -> bool {
        self.listen
            .is_some_and(|listen| !listen.ip().to_canonical().is_loopback())
    }

    /// Returns the data folder of a node that listens on `port`.
    pub(crate) fn folder(&self, port: u16) -> PathBuf {
        self.data
            .clone()
            .unwrap_or_else(|| PathBuf::from(format!("gossip-cdn-data/node-{port}")))
    }

    /// Returns the bootstrap nodes that the operator has named, without the default one.
    pub fn named_bootstraps(&self) -> &[String] {
        if self.is_bootstrap_default {
            &[]
        } else {
            &self.bootstrap
        }
    }

    /// Returns the bootstrap nodes to contact. A locked node does not use the default one.
    pub(crate) fn bootstraps_in_use(&self, is_locked: bool) -> &[String] {
        if is_locked {
            self.named_bootstraps()
        } else {
            &self.bootstrap
        }
    }

    /// Returns whether a locked node with these settings would create a network of its own if its
    /// data folder were empty.
    pub(crate) fn founds_if_empty(&self) -> bool {
        let joins_others = !self.peers.is_empty() || self.join.is_some();
        let uses_open_network = !self.locks() && !self.named_bootstraps().is_empty();
        !joins_others && !uses_open_network
    }

    /// Returns the HTTPS URL of the node's first `--tls-name`, if it has one. The authority
    /// validates a name on port 443, so that port leads to the node.
    pub(crate) fn https_url(&self) -> Option<String> {
        let name = self.acme.as_ref()?.names.first()?;
        Some(format!("https://{name}"))
    }

    /// Returns the node's placement settings. The default repair rate grows with the number of
    /// `disks`.
    pub(crate) fn placement(&self, disks: u64) -> PlacementConfig {
        PlacementConfig {
            copies: Some(self.copies),
            zone: self.zone.clone(),
            repair_rate: self.repair_rate.unwrap_or(rates::REPAIR_FOR_DISK * disks),
        }
    }

    /// Returns how often and how fast the scrub runs. The default rate grows with the number of
    /// `disks`.
    pub(crate) fn scrub_pace(&self, disks: u64) -> Pace {
        Pace {
            interval: self.scrub_interval,
            rate: self.scrub_rate.unwrap_or(rates::SCRUB_FOR_DISK * disks),
        }
    }
}

/// Validates the value of `--name`. Without one, returns the machine's host name, or `unnamed` if
/// that is not a valid name for a node.
fn node_name(given: Option<&str>) -> Result<String, ConfigError> {
    match given {
        Some(name) if is_node_name(name) => Ok(name.to_owned()),
        Some(name) => Err(ConfigError(format!(
            "--name {name:?} is not valid: use 1 to {MAX_NAME} ASCII letters, digits, '-', '_' or \
             '.'"
        ))),
        None => match host::current().name() {
            host_name if is_node_name(&host_name) => Ok(host_name),
            _ => Ok("unnamed".to_owned()),
        },
    }
}

/// Splits the values of `--s3-bucket` at white space.
fn bucket_names(values: &[String]) -> Vec<String> {
    let names = values.iter().flat_map(|value| value.split_whitespace());
    names.map(str::to_owned).collect()
}

/// Parses the address ranges of `--trusted-proxy`.
fn trusted_proxies(values: &[String]) -> Result<TrustedProxies, ConfigError> {
    let mut ranges = Vec::new();
    for value in values {
        let range = value
            .parse()
            .map_err(|why| ConfigError(format!("--trusted-proxy {value:?} is not valid: {why}")))?;
        ranges.push(range);
    }
    Ok(TrustedProxies(ranges))
}

/// Returns the default retention of the log, with the time of `--keep-tombstones` if that is set.
fn retention(args: &NodeArgs) -> Retention {
    match args.keep_tombstones {
        Some(span) => Retention {
            tombstones: span.0,
            ..Retention::default()
        },
        None => Retention::default(),
    }
}

/// Returns how often the scrub runs. An interval of zero turns automatic scrubs off.
fn scrub_interval(args: &NodeArgs) -> Option<Duration> {
    match args.scrub_interval {
        Some(span) if span.0.is_zero() => None,
        Some(span) => Some(span.0),
        None => Some(SCRUB_INTERVAL),
    }
}

/// Removes white space around a base URL and slashes at its end, so that URLs can be compared.
fn trim_url(url: &str) -> String {
    url.trim().trim_end_matches('/').into()
}

/// A bootstrap node, and the log of its process.
#[derive(Debug, Args)]
pub struct BootstrapConfig {
    /// The bootstrap node.
    #[command(flatten)]
    pub node: gossip_cdn_bootstrap::Config,
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", default_value = "pretty")]
    pub log_format: LogFormat,
    /// Log filter, such as "info" or "info,gossip_cdn_bootstrap=debug"
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub log: String,
}

impl BootstrapConfig {
    /// Checks the names, and resolves the path of the data folder, by the rules for nodes.
    pub fn resolve(mut self) -> Result<Self, ConfigError> {
        check_names(&self.node.cluster, &self.node.hosts)?;
        self.node.data = paths::folder(self.node.data)?;
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use clap::{CommandFactory, FromArgMatches, Parser};

    use super::*;
    use crate::acme;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        node: NodeArgs,
    }

    /// Resolves flags as the command line would, without an environment.
    fn resolve(line: &str) -> Result<NodeConfig, String> {
        let words = std::iter::once("node").chain(line.split(' ').filter(|word| !word.is_empty()));
        let command = Cli::command().mut_args(|argument| argument.env(None::<&str>));
        let matches = command
            .try_get_matches_from(words)
            .map_err(|error| error.to_string())?;
        let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.to_string())?;
        cli.node.key_variables = root_key::KeyVariables::default();
        cli.node.secret_variables = secret::SecretVariables::default();
        let by_hand =
            |name: &str| matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine);
        NodeConfig::resolve(cli.node, by_hand).map_err(|error| error.to_string())
    }

    fn with_file(toml: &str, line: &str) -> Result<NodeConfig, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        std::fs::write(&path, toml).unwrap();
        resolve(&format!("--config {} {line}", path.display()))
    }

    #[test]
    fn without_settings_the_defaults_hold() {
        let config = resolve("").unwrap();
        assert_eq!(config, NodeConfig::default());
        assert_eq!(
            (config.listen, config.bootstrap, config.cluster.as_str()),
            (None, vec![BOOTSTRAP.to_owned()], CLUSTER)
        );
        assert_eq!(
            (config.max_blob, config.max_uploads, config.cache_bytes),
            (64 << 30, 256, 64 << 20)
        );
        assert_eq!(
            (config.client_timeout, config.workers, config.log.as_str()),
            (ClientTimeout::default(), None, "info")
        );
    }

    #[test]
    fn a_flag_is_stronger_than_the_file_and_the_file_than_the_default() {
        let toml = "listen = \"127.0.0.1:9000\"\nmax_blob = \"1GiB\"\ncache = 2097152\nhost = \
                    [\"a\", \"b\"]\nworkers = 3\nlog_format = \"json\"\n";
        let config = with_file(toml, "--max-blob 2GiB --host c --log debug").unwrap();
        assert_eq!(config.listen.unwrap().port(), 9000);
        assert_eq!(config.max_blob, 2 << 30);
        assert_eq!(config.cache_bytes, 2 << 20);
        assert_eq!(config.hosts, ["c"]);
        assert_eq!(
            (config.workers, config.log_format, config.log.as_str()),
            (Some(3), LogFormat::Json, "debug")
        );
        assert_eq!(config.max_uploads, limits::MAX_UPLOADS);
    }

    #[test]
    fn every_setting_of_a_node_can_come_from_the_environment_but_a_restore() {
        for argument in Cli::command()
            .get_arguments()
            .filter(|argument| !["help", "new_key"].contains(&argument.get_id().as_str()))
        {
            let name = match argument.get_id().as_str() {
                "s3_bucket" => "S3_BUCKET".to_owned(),
                other => format!("GOSSIP_CDN_{}", other.to_uppercase()),
            };
            assert_eq!(
                argument.get_env().and_then(|name| name.to_str()),
                Some(name.as_str())
            );
        }
    }

    #[test]
    fn a_certificate_is_ordered_for_a_host_name_and_by_https() {
        let settings = AcmeSettings {
            names: vec!["cdn.example.org".into()],
            directory: acme::DIRECTORY.into(),
        };
        assert_eq!(
            with_file("tls_name = \"CDN.example.org.\"", "")
                .unwrap()
                .acme,
            Some(settings)
        );
        for bad in [
            "10.0.0.1",
            "*.example.org",
            "../a",
            "a.example:443",
            "a.example --tls-cert c --tls-key k",
        ] {
            assert!(
                resolve(&format!("--tls-name {bad}"))
                    .unwrap_err()
                    .contains("--tls-name"),
                "{bad}"
            );
        }
        for bad in [
            "https://a.example/dir",
            "http://a.example/dir --tls-name a.example",
        ] {
            assert!(
                resolve(&format!("--acme-directory {bad}"))
                    .unwrap_err()
                    .contains("--acme-directory"),
                "{bad}"
            );
        }
    }

    #[test]
    fn default_rates_count_for_each_disk_and_given_ones_for_the_node() {
        let rates = |flags, disks| {
            let config = resolve(flags).unwrap();
            [
                config.placement(disks).repair_rate,
                config.scrub_pace(disks).rate,
            ]
        };
        assert_eq!(rates("", 1), [64 << 20, 16 << 20]);
        assert_eq!(rates("", 12), [768 << 20, 192 << 20]);
        assert_eq!(
            rates("--rate repair=5MiB,scrub=1MiB", 12),
            [5 << 20, 1 << 20]
        );
        assert_eq!(rates("--rate repair=0", 12), [0, 192 << 20]);
    }

    #[test]
    fn every_key_of_the_file_is_a_flag() {
        let toml = "listen = \"127.0.0.1:1\"\ndata = \"d\"\nbootstrap = [\"http://b:1/\"]\n\
                    no_bootstrap = false\nadvertise = \"http://a:1\"\n\
                    public_url = \"https://p\"\ncluster = \"c\"\nclosed = true\n\
                    tls_cert = \"c\"\ntls_key = \"k\"\nlan = true\nfound = true\nvoters = 3\n\
                    host = [\"h\"]\nallow_origin = [\"https://o\"]\nmax_blob = 1\n\
                    max_uploads = 1\nmax_connections = 16\nfailed_logins = 0\n\
                    trusted_proxy = [\"::1\"]\nclient_idle = 5\nreserve = 0\n\
                    scrub_interval = \"7d\"\nrate = [\"scrub=1MiB\", \"min-upload=0\"]\n\
                    cache = \"1MiB\"\nno_vote = true\nworkers = 1\nlog_format = \"pretty\"\n\
                    log = \"warn\"\n";
        let config = with_file(toml, "").unwrap();
        assert_eq!(config.bootstrap, ["http://b:1"]);
        assert_eq!(config.reserve, Reserve::Bytes(0));
        assert_eq!(
            config.scrub_pace(1),
            Pace {
                interval: Some(Duration::from_secs(7 * 24 * 3600)),
                rate: 1 << 20
            }
        );
        assert_eq!(
            config.client_timeout,
            ClientTimeout {
                idle: Duration::from_secs(5),
                rate: 0
            }
        );
        assert!(config.lan.is_some() && !config.votes);
        let keys: Vec<_> = toml
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        let command = Cli::command();
        let flags: Vec<_> = command
            .get_arguments()
            .map(|argument| argument.get_id().as_str())
            .collect();
        assert!(keys.iter().all(|key| flags.contains(key)), "{keys:?}");
    }

    #[test]
    fn the_strongest_layer_decides_about_bootstrap_nodes() {
        assert_eq!(
            resolve("--no-bootstrap").unwrap().bootstrap,
            Vec::<String>::new()
        );
        assert_eq!(
            resolve("--bootstrap http://a:1,http://b:2 --bootstrap http://c:3")
                .unwrap()
                .bootstrap
                .len(),
            3
        );
        assert!(
            resolve("--bootstrap http://a:1 --no-bootstrap")
                .unwrap_err()
                .contains("contradict")
        );
        assert_eq!(
            with_file("bootstrap = [\"http://a:1\"]", "--no-bootstrap")
                .unwrap()
                .bootstrap,
            Vec::<String>::new()
        );
        assert_eq!(
            with_file("no_bootstrap = true", "--bootstrap http://a:1")
                .unwrap()
                .bootstrap,
            ["http://a:1"]
        );
        let environment = NodeArgs {
            bootstrap: vec!["http://a:1".into()],
            no_bootstrap: true,
            ..NodeArgs::default()
        };
        let none_by_hand =
            NodeConfig::resolve(environment.clone(), |name| name == "no_bootstrap").unwrap();
        assert!(
            none_by_hand.bootstrap.is_empty(),
            "the flag is stronger than the environment's list"
        );
        assert!(NodeConfig::resolve(environment, |_| false).is_err());
    }

    #[test]
    fn what_cannot_be_used_names_its_flag() {
        let long = format!("--cluster {}", "x".repeat(101));
        for (line, flag) in [
            ("--max-blob 0", "--max-blob"),
            ("--max-blob 2PiB", "--max-blob"),
            ("--max-uploads 0", "--max-uploads"),
            ("--client-idle 0", "--client-idle"),
            ("--max-connections 1", "--max-connections"),
            ("--trusted-proxy proxy", "--trusted-proxy"),
            ("--rate min-upload=1GiB", "--rate min-upload"),
            ("--rate repairs=1MiB", "KIND=RATE"),
            ("--cache 1", "--cache"),
            ("--workers 1000", "--workers"),
            ("--name a/b", "--name"),
            ("--peers a/b", "--peers"),
            ("--peers a --closed", "--closed"),
            ("--open --closed", "--open"),
            ("--open=world", "--open"),
            ("--old-blobs some", "--old-blobs"),
            ("--data d\r", "--data"),
            ("--data $HOME/d", "--data"),
            ("--data \"/d\"", "--data"),
            ("--data ~ada/d", "--data"),
            ("--tls-cert c\r --tls-key k", "--tls-cert"),
            ("--secret x", "unexpected argument"),
            ("--bootstrap https://a", "--bootstrap"),
            ("--bootstrap 10.0.0.1:7700", "--bootstrap"),
            ("--advertise http://a/b", "--advertise"),
            ("--public-url files.example.org", "--public-url"),
            ("--host a/b", "--host"),
            ("--host a=B", "--host"),
            ("--host *.0.0.1=site", "--host"),
            ("--allow-origin example.org", "--allow-origin"),
            ("--s3-bucket app,B", "S3_BUCKET"),
            ("--s3-secret long-secret", "unexpected argument"),
            ("--root-secret long-secret", "unexpected argument"),
            ("--config /nowhere/file", "--config"),
            ("--listen 7701", "--listen"),
            ("--payloads s3://bucket/node", "unexpected argument"),
            ("--reserve lots", "--reserve"),
            ("--log-format xml", "--log-format"),
            (long.as_str(), "--cluster"),
            ("--lan", "--cluster"),
            ("--cluster c --lan 10.0.0.255", "--lan"),
            ("--cluster c --lan 0.0.0.0:1", "--lan"),
        ] {
            let error = resolve(line).expect_err(line);
            assert!(error.contains(flag), "{line}: {error}");
        }
    }

    #[test]
    fn heartbeats_have_an_address_of_their_own_or_the_usual_one() {
        let lan = |line: &str| {
            resolve(line)
                .unwrap()
                .lan
                .map(|address| address.to_string())
        };
        assert_eq!(lan("--cluster c"), None);
        assert_eq!(
            lan("--cluster c --lan").as_deref(),
            Some("239.255.77.1:7799")
        );
        assert_eq!(
            lan("--lan --cluster c --log debug").as_deref(),
            Some("239.255.77.1:7799")
        );
        assert_eq!(
            lan("--lan=10.0.0.255:7 --cluster c").as_deref(),
            Some("10.0.0.255:7")
        );
        assert_eq!(
            with_file("cluster = \"c\"\nlan = \"10.0.0.255:7\"", "--lan=false")
                .unwrap()
                .lan,
            None
        );
        assert!(
            with_file("lan = true", "")
                .unwrap_err()
                .contains("--cluster")
        );
    }

    #[test]
    fn a_path_counts_from_the_file_that_has_it() {
        let folder = tempfile::tempdir().unwrap();
        let here = |name| folder.path().join(name);
        let toml = "data = 'd'\ntls_cert = 'c'\ntls_key = 'k'\ndns = '127.0.0.1'\n\
                    geo_database = '/g'\njoin = 'invitation'\n";
        std::fs::write(here("node.toml"), toml).unwrap();
        std::fs::write(here("invitation"), "gcdn1x").unwrap();
        let line = format!("--config {} --tls-key own", here("node.toml").display());
        let config = resolve(&line).unwrap();
        assert_eq!(config.data, Some(here("d")));
        assert_eq!(config.certificate, Some((here("c"), "own".into())));
        assert_eq!(config.dns.geo_database, Some("/g".into()));
        assert_eq!(config.join, Some(join::read("gcdn1x", folder.path())));
        assert!(with_file("data = ''", "").unwrap_err().contains("is empty"));
    }

    #[test]
    fn a_key_that_nobody_knows_is_refused_with_its_line() {
        let error = with_file("cluster = \"x\"\nlisen = \"127.0.0.1:1\"\n", "").unwrap_err();
        assert!(
            error.starts_with("--config ")
                && error.contains("line 2")
                && error.contains("lisen")
                && error.lines().count() == 1,
            "{error}"
        );
        assert!(
            with_file("max_blob = \"much\"", "")
                .unwrap_err()
                .contains("line 1")
        );
    }

    #[test]
    fn a_secret_that_other_users_can_read_causes_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let warnings = |toml: &str, mode| {
            std::fs::write(&file, toml).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            resolve(&format!("--config {}", file.path().display()))
                .unwrap()
                .warnings
                .concat()
        };
        for secret in [
            "root_key = \"root\"\nroot_secret = \"long-secret\"",
            "join = \"gcdn1x\"",
        ] {
            assert!(warnings(secret, 0o644).contains("chmod"));
            assert_eq!(warnings(secret, 0o640), "");
        }
        assert_eq!(warnings("peers = [\"a\"]", 0o644), "");
        assert!(
            resolve("--join gcdn1x")
                .unwrap()
                .warnings
                .concat()
                .contains("process list")
        );
        assert_eq!(resolve("--join /invitation").unwrap().warnings.concat(), "");
    }
}
