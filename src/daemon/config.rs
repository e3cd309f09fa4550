//! Builds and validates a node's configuration. The sources are, from highest to lowest precedence:
//! flags, `GOSSIP_CDN_*` environment variables, a TOML file, defaults.
//!
//! 1. Only this module and the clap definition of the command line read the environment.
//! 2. An invalid value is rejected before anything is opened or created: a one-sentence error gives
//!    the flag and the remedy, and the process exits with code 2. An unknown key in the file is
//!    also rejected.
//! 3. Keys in the file are the flag names, with `_` instead of `-`. A repeatable flag is a list in
//!    the file.

mod demo;
mod disks;
mod dns;
mod flags;
mod hosts;
mod join;
mod lan;
mod peers;
mod rates;
mod remote_tier;
mod root_key;
mod secret;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
pub use demo::DemoConfig;
pub use flags::NodeArgs;
use flags::read_file;
use gossip_cdn_dns::DnsConfig;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_protocol::log::epoch::MAX_VOTERS;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::admission::Invitation;
use gossip_cdn_protocol::model::layout::{CopyCount, MAX_ZONE, PlacementConfig};
use gossip_cdn_protocol::model::member::{MAX_ADDRESS, MAX_NAME, is_base_url, is_node_name};
use gossip_cdn_protocol::model::object;
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_schema::size::Size;
use gossip_cdn_server::logging::LogFormat;
use gossip_cdn_server::timeout::{CLIENT_IDLE, ClientTimeout};
use gossip_cdn_server::transport::TrustedProxies;
use gossip_cdn_service::Settings;
use gossip_cdn_service::auth::{FAILED_LOGINS, LinkAliases, RootKey};
use gossip_cdn_store::{Pace, Reserve};
pub use lan::LanSetting;
use rustls::pki_types::DnsName;

pub use self::remote_tier::{Provider, RemoteTierConfig};
pub use self::root_key::{ConfiguredKey, ROOT_KEY_HELP};
pub use self::secret::Secrets;
use crate::acme::{self, AcmeSettings};
use crate::address::Advertised;

/// Default address of the bootstrap node.
pub const BOOTSTRAP: &str = "http://127.0.0.1:7700";
/// Default name of the cluster.
pub const CLUSTER: &str = "gossip-cdn";

/// Where a node listens by default, unless it is locked and knows of a node on another machine.
pub(crate) const LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7701);
/// Default limit of a blob's size: 64 GiB.
const MAX_BLOB: Size = Size(64 << 30);
/// Highest limit of a blob's size: 1 PiB. A guess; it keeps sums of sizes far from overflowing.
const MAX_BLOB_MOST: Size = Size(1 << 50);
const MAX_UPLOADS: usize = 256;
/// Each upload uses a connection and perhaps an open file. With more of them, the process runs out
/// of descriptors first.
const MAX_UPLOADS_MOST: usize = 10_000;
/// The default limit of a locked node. Half of them may be idle, which takes roughly 100 MiB.
const MAX_CONNECTIONS: usize = 8192;
const MAX_CONNECTIONS_LEAST: usize = 16;
const MAX_CONNECTIONS_MOST: usize = 1 << 24;
/// Default memory for the database's pages: enough for the upper levels of its trees at a million
/// records.
const CACHE: Size = Size(64 << 20);
const CACHE_LEAST: Size = Size(1 << 20);
const CACHE_MOST: Size = Size(1 << 40);
/// Default time from the start of one scrub to the start of the next.
const SCRUB_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3600);
const WORKERS_MOST: usize = 256;
/// Longest cluster name, in bytes: it travels in every message.
const CLUSTER_MOST: usize = 100;
/// Longest time that a client may stall, in seconds.
const CLIENT_IDLE_MOST: u64 = 3600;

/// A setting that cannot be used: one sentence that names the flag and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

/// The configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The name under which people see the node.
    pub name: String,
    /// Whether the operator has chosen that name. Only then does it tell that the node replaces
    /// another one.
    pub is_name_given: bool,
    /// Where to listen, if the operator has chosen that; port 0 takes a free one.
    pub listen: Option<SocketAddr>,
    /// The data folder; if `None`, one named after the port, which is known only when it is bound.
    pub data: Option<PathBuf>,
    /// Base URLs of bootstrap nodes; empty with `--no-bootstrap`.
    pub bootstrap: Vec<String>,
    /// Nothing says which bootstrap nodes to use. A node of a closed network then uses none.
    pub bootstrap_unsaid: bool,
    /// Whether to found a closed network, if the node belongs to none.
    pub closed: bool,
    /// The invitation to a closed network, or why `--join` cannot be used. A node that has joined
    /// does not need it any more.
    pub join: Option<Result<Invitation, ConfigError>>,
    /// The network secret, and the one that it replaces.
    pub secrets: Option<Secrets>,
    /// The hosts and ports of the nodes that this one looks for, which may include itself.
    pub peers: Vec<String>,
    /// The base URL under which other nodes reach this one, if it does not follow from `listen`.
    pub advertise: Option<String>,
    /// The public base URL of this node, if it has a fixed one.
    pub public_url: Option<String>,
    /// The files of the certificate for clients, and of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The certificates that the node gets by itself instead. Without either, clients speak plain
    /// HTTP only.
    pub acme: Option<AcmeSettings>,
    /// For how long browsers are to use only HTTPS for sites and origins.
    pub hsts: Option<Duration>,
    /// Where to listen for plain HTTP, only to redirect it to HTTPS.
    pub redirect_from: Option<SocketAddr>,
    /// Its name server, and where visitors reach it.
    pub dns: DnsConfig,
    /// The cluster.
    pub cluster: String,
    /// The group or broadcast address of heartbeats on the local network; none are exchanged if
    /// `None`.
    pub lan: Option<SocketAddrV4>,
    /// Whether to found a message history, if the node belongs to none.
    pub found: bool,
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
    /// The buckets that S3 clients need not create.
    pub buckets: Vec<String>,
    /// Whether a new blob outside buckets is public unless its upload says otherwise.
    pub public_blobs: bool,
    /// Whether the node accepts keys that come by plain HTTP from public addresses.
    pub plain_keys: bool,
    /// Whether the operator has declared that the disks of all nodes are encrypted.
    pub encrypted_disks: bool,
    /// What to apply at the start.
    pub setup: Option<Setup>,
    /// Whether the node replaces its key.
    pub new_key: bool,
    /// Largest blob taken, in bytes.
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
    /// How the node takes part in placement.
    pub placement: PlacementConfig,
    /// How often the scrub runs, and how fast.
    pub scrub: Pace,
    /// How much of the log is kept, and for how long tombstones are.
    pub retention: Retention,
    /// Memory for the database's pages, in bytes.
    pub cache_bytes: usize,
    /// Threads that serve HTTP; one for each processor if `None`.
    pub workers: Option<usize>,
    /// Whether it keeps statistics of its traffic.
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
    /// Merges the layers. `by_hand` gets the name of a flag's field and says whether the flag came
    /// from the command line rather than from the environment.
    pub fn resolve(flags: NodeArgs, by_hand: impl Fn(&str) -> bool) -> Result<Self, ConfigError> {
        let file = flags
            .config
            .as_deref()
            .map(read_file)
            .transpose()?
            .unwrap_or_default();
        let closed = flags.closed || file.closed;
        let remote_tier = flags
            .remote_tier
            .as_deref()
            .or(file.remote_tier.as_deref())
            .map(RemoteTierConfig::new)
            .transpose()?;
        let key = root_key::find(&flags.key_variables, &file, remote_tier.is_some())?;
        let join = flags
            .join
            .as_ref()
            .or(file.join.as_ref())
            .map(|given| join::read(given));
        let secrets = secret::find(&flags.secret_variables, &file)?;
        let warnings = warnings(&flags, &by_hand, &file, key.is_some());
        let bootstrap = bootstraps(&flags, &by_hand, &file)?;
        let rates = rates::read(&flags, &file)?;
        let dns = dns::read(&flags, &file, rates.dns)?;
        let cluster = flags.cluster.or(file.cluster);
        let lan = flags.lan.or(file.lan).and_then(|lan| lan.0);
        if lan.is_some() && cluster.is_none() {
            return Err(ConfigError(
                "--lan requires --cluster, so that unrelated nodes on the local network do not \
                 join"
                    .into(),
            ));
        }
        let max_blob = flags.max_blob.or(file.max_blob).unwrap_or(MAX_BLOB);
        let max_uploads = flags
            .max_uploads
            .or(file.max_uploads)
            .unwrap_or(MAX_UPLOADS);
        let client_idle = flags
            .client_idle
            .or(file.client_idle)
            .unwrap_or(CLIENT_IDLE.as_secs());
        let scrub_interval = flags
            .scrub_interval
            .or(file.scrub_interval)
            .map_or(SCRUB_INTERVAL, |span| span.0);
        let cache = within(
            "--cache",
            flags.cache.or(file.cache).unwrap_or(CACHE),
            CACHE_LEAST,
            CACHE_MOST,
        )?;
        let workers = flags.workers.or(file.workers);
        hosts::refuse_origins([flags.origin, flags.mirror, file.origin, file.mirror])?;
        let hosts = hosts::read(stronger(flags.host, file.host))?;
        let name = flags.name.or(file.name);
        let listen = flags.listen.or(file.listen);
        let config = Self {
            is_name_given: name.is_some(),
            name: node_name(name)?,
            listen,
            secrets,
            peers: peers::read(
                &stronger(flags.peers, file.peers),
                listen.unwrap_or(LISTEN).port(),
            )?,
            data: flags.data.or(file.data),
            bootstrap_unsaid: bootstrap.is_none(),
            bootstrap: bootstrap.unwrap_or_else(|| vec![BOOTSTRAP.into()]),
            closed,
            join,
            advertise: flags.advertise.or(file.advertise).map(|url| base(&url)),
            public_url: flags.public_url.or(file.public_url).map(|url| base(&url)),
            certificate: match (
                flags.tls_cert.or(file.tls_cert),
                flags.tls_key.or(file.tls_key),
            ) {
                (Some(certificate), Some(key)) => Some((certificate, key)),
                (None, None) => None,
                _ => {
                    return Err(ConfigError(
                        "--tls-cert and --tls-key must be used together: give both, or neither"
                            .into(),
                    ));
                }
            },
            acme: acme_settings(
                flags.acme || file.acme,
                stronger(flags.tls_name, file.tls_name),
                flags.acme_directory.or(file.acme_directory),
            )?,
            hsts: flags.hsts.or(file.hsts).map(|span| span.0),
            redirect_from: flags.redirect_from.or(file.redirect_from),
            dns,
            cluster: cluster.unwrap_or_else(|| CLUSTER.into()),
            lan,
            found: flags.found || file.found || closed,
            relay_rate: rates.relay,
            voters: within(
                "--voters",
                flags.voters.or(file.voters).unwrap_or(MAX_VOTERS),
                1,
                MAX_VOTERS,
            )?,
            votes: !(flags.no_vote || file.no_vote),
            hosts,
            allow_origin: stronger(flags.allow_origin, file.allow_origin)
                .iter()
                .map(|url| base(url))
                .collect(),
            key,
            buckets: stronger(flags.s3_bucket, file.s3_bucket)
                .iter()
                .flat_map(|names| names.split_whitespace())
                .map(Into::into)
                .collect(),
            public_blobs: flags.public_blobs || file.public_blobs,
            plain_keys: flags.plain_keys || file.plain_keys,
            encrypted_disks: flags.encrypted_disks || file.encrypted_disks,
            setup: flags
                .apply
                .as_deref()
                .or(file.apply.as_deref())
                .map(secret::read_setup)
                .transpose()?,
            new_key: flags.new_key,
            max_blob: within("--max-blob", max_blob, Size(1), MAX_BLOB_MOST)?.0,
            max_uploads: within("--max-uploads", max_uploads, 1, MAX_UPLOADS_MOST)?,
            max_connections: flags
                .max_connections
                .or(file.max_connections)
                .map(|most| {
                    within(
                        "--max-connections",
                        most,
                        MAX_CONNECTIONS_LEAST,
                        MAX_CONNECTIONS_MOST,
                    )
                })
                .transpose()?,
            failed_logins: flags
                .failed_logins
                .or(file.failed_logins)
                .unwrap_or(FAILED_LOGINS),
            trusted_proxies: trusted_proxies(&stronger(flags.trusted_proxy, file.trusted_proxy))?,
            client_timeout: ClientTimeout {
                idle: Duration::from_secs(within(
                    "--client-idle",
                    client_idle,
                    1,
                    CLIENT_IDLE_MOST,
                )?),
                rate: rates.min_upload,
            },
            reserve: flags
                .reserve
                .or(file.reserve)
                .map_or(Reserve::Usual, |size| Reserve::Bytes(size.0)),
            space: flags.space.or(file.space).map(|size| size.0),
            disks: disks::read(&stronger(flags.disk, file.disk), remote_tier.is_some())?,
            remote_tier,
            placement: PlacementConfig {
                copies: flags.copies.or(file.copies).or(Some(CopyCount::USUAL)),
                zone: flags.zone.or(file.zone),
                repair_rate: rates.repair,
            },
            retention: flags.keep_tombstones.or(file.keep_tombstones).map_or_else(
                Retention::default,
                |span| Retention {
                    tombstones: span.0,
                    ..Retention::default()
                },
            ),
            scrub: Pace {
                interval: Some(scrub_interval).filter(|interval| !interval.is_zero()),
                rate: rates.scrub,
            },
            cache_bytes: usize::try_from(cache.0).map_err(|_| {
                ConfigError(
                    "--cache exceeds this machine's address space: use a smaller value".into(),
                )
            })?,
            workers: workers
                .map(|workers| within("--workers", workers, 1, WORKERS_MOST))
                .transpose()?,
            has_statistics: !(flags.no_statistics || file.no_statistics),
            log_format: flags.log_format.or(file.log_format).unwrap_or_default(),
            log: flags.log.or(file.log).unwrap_or_else(|| "info".into()),
            warnings,
            demo_console: None,
        };
        config.check().map(|()| config)
    }

    /// Whether the configuration locks the node. A node of a closed network is locked in any case.
    pub fn locks(&self) -> bool {
        self.key.is_some() || self.closed || self.join.is_some() || self.secrets.is_some()
    }

    /// The data folder of a node that listens on that port.
    pub(crate) fn folder(&self, port: u16) -> PathBuf {
        self.data
            .clone()
            .unwrap_or_else(|| PathBuf::from(format!("gossip-cdn-data/node-{port}")))
    }

    /// The bootstrap nodes that the operator has named, without the default one.
    pub fn named_bootstraps(&self) -> &[String] {
        if self.bootstrap_unsaid {
            &[]
        } else {
            &self.bootstrap
        }
    }

    /// The bootstrap nodes to contact. A locked node does not use the default one.
    pub(crate) fn bootstraps_in_use(&self, is_locked: bool) -> &[String] {
        if is_locked {
            self.named_bootstraps()
        } else {
            &self.bootstrap
        }
    }

    /// Whether a locked node with these settings would begin a network of its own if its data
    /// folder were empty.
    fn founds_if_empty(&self) -> bool {
        self.peers.is_empty()
            && self.join.is_none()
            && (self.locks() || self.named_bootstraps().is_empty())
    }

    fn root_key(&self) -> Option<&RootKey> {
        self.key.as_ref()?.root.as_ref()
    }

    /// Checks what a range alone cannot express.
    fn check(&self) -> Result<(), ConfigError> {
        if self
            .data
            .as_ref()
            .is_some_and(|data| data.as_os_str().is_empty())
        {
            return Err(ConfigError("--data is empty: specify a folder".into()));
        }
        check_names(&self.cluster, &self.hosts)?;
        if let Some(name) = self
            .buckets
            .iter()
            .find(|name| !object::is_bucket_name(name))
        {
            return Err(ConfigError(format!(
                "--s3-bucket (S3_BUCKET) {name:?}: {}",
                object::ObjectError::Bucket
            )));
        }
        if self
            .placement
            .zone
            .as_ref()
            .is_some_and(|zone| !(1..=MAX_ZONE).contains(&zone.len()))
        {
            return Err(ConfigError(format!(
                "--zone must be a name of 1 to {MAX_ZONE} bytes: choose another"
            )));
        }
        if self.certificate.is_some() && self.acme.is_some() {
            return Err(ConfigError(
                "--tls-name and --acme obtain certificates, and --tls-cert provides one: use only \
                 one way"
                    .into(),
            ));
        }
        if self.redirect_from.is_some() && self.certificate.is_none() && self.acme.is_none() {
            return Err(ConfigError(
                "--redirect-from leads to HTTPS, which needs --acme, --tls-name or --tls-cert: \
                 add one"
                    .into(),
            ));
        }
        if self.closed && self.join.is_some() {
            return Err(ConfigError(
                "--closed creates a network, and --join joins one: use only one of them".into(),
            ));
        }
        if self.closed && !self.peers.is_empty() {
            return Err(ConfigError(
                "--closed creates a network alone, and --peers names other nodes: remove --closed"
                    .into(),
            ));
        }
        if self.secrets.is_some() && self.join.is_some() {
            return Err(ConfigError(
                "a node with the network secret needs no invitation: remove --join \
                 (GOSSIP_CDN_JOIN)"
                    .into(),
            ));
        }
        for (flag, url) in self
            .bootstrap
            .iter()
            .map(|url| ("--bootstrap", url))
            .chain(self.advertise.iter().map(|url| ("--advertise", url)))
        {
            if !url.starts_with("http://") || !is_base_url(url) {
                return Err(ConfigError(format!(
                    "{flag} {url:?} is not a valid node URL: use a base URL of up to {MAX_ADDRESS} bytes such as http://10.0.0.7:7701"
                )));
            }
        }
        let pages = self.allow_origin.iter().map(|url| ("--allow-origin", url));
        for (flag, url) in pages.chain(self.public_url.iter().map(|url| ("--public-url", url))) {
            if !is_base_url(url) {
                return Err(ConfigError(format!(
                    "{flag} {url:?} is not an origin: use scheme, host and port without a path, such as https://example.org"
                )));
            }
        }
        Ok(())
    }

    /// The settings of the public routes. `closed`: the node belongs to a closed network.
    pub(crate) fn http_settings(
        &self,
        advertised: &Advertised,
        closed: bool,
        admin_key: Option<AdminKey>,
    ) -> Settings {
        Settings {
            name: self.name.clone(),
            address: advertised.url.clone(),
            is_address_unknown: advertised.is_unknown,
            public_url: self.public_url.clone(),
            // The authority validates a name on port 443, so that port leads to the node.
            https_url: self
                .acme
                .as_ref()
                .and_then(|acme| acme.names.first())
                .map(|name| format!("https://{name}")),
            cluster: self.cluster.clone(),
            limits: gossip_cdn_service::blobs::Limits {
                max_blob: self.max_blob,
                max_uploads: self.max_uploads,
            },
            admin_key,
            link_aliases: LinkAliases::default(),
            joining: Default::default(),
            max_requests: self
                .max_connections
                .or_else(|| closed.then(default_max_connections))
                .map(|most| most / 2),
            failed_logins: self.failed_logins,
            is_locked: closed,
            peers: self.peers.clone(),
            has_configured_secret: self.secrets.is_some(),
            founds_if_empty: closed && self.founds_if_empty(),
            is_exposed: !closed
                && self
                    .listen
                    .is_some_and(|listen| !listen.ip().to_canonical().is_loopback()),
            public_blobs: self.public_blobs,
            root_key: self.root_key().cloned(),
            buckets: self.buckets.clone(),
            plain_keys: self.plain_keys,
            encrypted_disks: self.encrypted_disks,
            unapplied: if self.setup.is_some() {
                crate::setup::closed_gate()
            } else {
                Default::default()
            },
            client_timeout: self.client_timeout,
            own_names: hosts::own(self, &advertised.url),
            demo_console: self.demo_console.clone(),
        }
    }
}

/// The given name, or else the machine's host name. An unusual host name does not keep the node
/// from starting.
fn node_name(given: Option<String>) -> Result<String, ConfigError> {
    match given {
        Some(name) if is_node_name(&name) => Ok(name),
        Some(name) => Err(ConfigError(format!(
            "--name {name:?} is not valid: use 1 to {MAX_NAME} ASCII letters, digits, '-', '_' or \
             '.'"
        ))),
        None => Ok(rustix::system::uname()
            .nodename()
            .to_str()
            .ok()
            .filter(|name| is_node_name(name))
            .unwrap_or("unnamed")
            .to_owned()),
    }
}

/// Leaves half of the file descriptors for the files that connections read and write.
fn default_max_connections() -> usize {
    let half = crate::open_files::limit().and_then(|limit| usize::try_from(limit / 2).ok());
    half.map_or(MAX_CONNECTIONS, |half| {
        half.clamp(MAX_CONNECTIONS_LEAST, MAX_CONNECTIONS)
    })
}

fn trusted_proxies(ranges: &[String]) -> Result<TrustedProxies, ConfigError> {
    let parse = |range: &String| {
        range
            .parse()
            .map_err(|why| ConfigError(format!("--trusted-proxy {range:?} is not valid: {why}")))
    };
    ranges
        .iter()
        .map(parse)
        .collect::<Result<_, _>>()
        .map(TrustedProxies)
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
    /// No longer a setting. It is read only so that the error can say what to do instead
    #[arg(long, value_name = "FILE", hide = true)]
    open: Option<PathBuf>,
}

impl BootstrapConfig {
    /// Refuses `--open`, and checks the names by the rules for nodes.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.open.is_some() {
            let why = "--open was removed, because a public invitation gave strangers all access \
                       keys; remove it, and either run an open network or invite each guest with \
                       `gossip-cdn invite --owner NAME`";
            return Err(ConfigError(why.to_owned()));
        }
        check_names(&self.node.cluster, &self.node.hosts)
    }
}

/// Warnings about secrets that other users of the machine can read, and about variables that do not
/// lock the node.
fn warnings(
    flags: &NodeArgs,
    by_hand: impl Fn(&str) -> bool,
    file: &NodeArgs,
    has_key: bool,
) -> Vec<String> {
    let has_invitation = |layer: &NodeArgs| {
        layer
            .join
            .as_deref()
            .and_then(join::invitation_in)
            .is_some()
    };
    let is_readable = |path: &&PathBuf| {
        std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
    };
    let readable =
        flags.config.as_ref().filter(is_readable).filter(|_| {
            file.root_secret.is_some() || file.secret.is_some() || has_invitation(file)
        });
    let listed = "other users of this machine can see the invitation in the process list; pass it \
                  to --join in a file instead";
    let warnings = [
        readable.map(|path| {
            format!(
                "{} contains a secret, and all users of this machine can read it; run chmod o-r \
                 on it",
                path.display()
            )
        }),
        (by_hand("join") && has_invitation(flags)).then(|| listed.to_owned()),
        (flags.key_variables.has_demo_key && !has_key)
            .then(|| "ignoring AWS_ACCESS_KEY_ID: the demo's key cannot be a root key".to_owned()),
        flags
            .key_variables
            .names()
            .filter(|_| !has_key)
            .map(|names| {
                format!(
                    "with --remote-tier, the node takes no root key from {names}; to set one, use \
                     GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET"
                )
            }),
    ];
    warnings.into_iter().flatten().collect()
}

/// The bootstrap nodes from the strongest layer that has `bootstrap` or `no_bootstrap`; `None` if
/// none has.
fn bootstraps(
    flags: &NodeArgs,
    by_hand: impl Fn(&str) -> bool,
    file: &NodeArgs,
) -> Result<Option<Vec<String>>, ConfigError> {
    let layer = |hand: bool| {
        let urls = if by_hand("bootstrap") == hand {
            flags.bootstrap.as_slice()
        } else {
            &[]
        };
        (urls, flags.no_bootstrap && by_hand("no_bootstrap") == hand)
    };
    let in_file = (file.bootstrap.as_slice(), file.no_bootstrap);
    for (urls, none) in [layer(true), layer(false), in_file] {
        match (urls.is_empty(), none) {
            (false, true) => {
                return Err(ConfigError(
                    "--bootstrap and --no-bootstrap contradict each other: use only one of them"
                        .into(),
                ));
            }
            (false, false) => return Ok(Some(urls.iter().map(|url| base(url)).collect())),
            (true, true) => return Ok(Some(Vec::new())),
            (true, false) => {}
        }
    }
    Ok(None)
}

/// The certificates that the node is to get by itself.
fn acme_settings(
    is_wanted: bool,
    names: Vec<String>,
    directory: Option<String>,
) -> Result<Option<AcmeSettings>, ConfigError> {
    if !is_wanted && names.is_empty() {
        return directory.map_or(Ok(None), |_| {
            Err(ConfigError(
                "--acme-directory requires --tls-name or --acme: give one of them".into(),
            ))
        });
    }
    if let Some(name) = names
        .iter()
        .find(|name| DnsName::try_from(name.as_str()).is_err())
    {
        return Err(ConfigError(format!(
            "--tls-name {name:?} is not a host name: use one such as cdn.example.org"
        )));
    }
    let directory = directory.unwrap_or_else(|| acme::DIRECTORY.into());
    if !directory
        .parse::<awc::http::Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"))
    {
        return Err(ConfigError(format!(
            "--acme-directory {directory:?} is not an https:// URL: use one such as {}",
            acme::DIRECTORY
        )));
    }
    Ok(Some(AcmeSettings {
        names: names.iter().map(|name| hosts::normal(name)).collect(),
        directory,
    }))
}

/// Checks the name of the cluster and those of hosts.
fn check_names(cluster: &str, hosts: &[String]) -> Result<(), ConfigError> {
    if cluster.is_empty() || cluster.len() > CLUSTER_MOST || cluster.chars().any(char::is_control) {
        return Err(ConfigError(format!(
            "--cluster must be a name of 1 to {CLUSTER_MOST} bytes on one line: choose another"
        )));
    }
    match hosts
        .iter()
        .find(|host| !is_base_url(&format!("http://{host}")))
    {
        Some(host) => Err(ConfigError(format!(
            "--host {host:?} is not a host name: use one such as cdn.example.org"
        ))),
        None => Ok(()),
    }
}

/// A base URL without a slash at its end, so that URLs can be compared.
fn base(url: &str) -> String {
    url.trim().trim_end_matches('/').into()
}

/// Lists are not merged: a list in the stronger layer replaces the other.
fn stronger(flags: Vec<String>, file: Vec<String>) -> Vec<String> {
    if flags.is_empty() { file } else { flags }
}

fn within<T: PartialOrd + Copy + fmt::Display>(
    flag: &str,
    value: T,
    least: T,
    most: T,
) -> Result<T, ConfigError> {
    if (least..=most).contains(&value) {
        return Ok(value);
    }
    Err(ConfigError(format!(
        "{flag} is {value} but must be between {least} and {most}: change it"
    )))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches, Parser};

    use super::*;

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
        assert_eq!(config.max_uploads, MAX_UPLOADS);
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
    fn every_key_of_the_file_is_a_flag() {
        let toml = "listen = \"127.0.0.1:1\"\ndata = \"d\"\nbootstrap = [\"http://b:1/\"]\nno_bootstrap = false\nadvertise = \"http://a:1\"\npublic_url = \"https://p\"\n\
                    cluster = \"c\"\nclosed = true\ntls_cert = \"c\"\ntls_key = \"k\"\nlan = true\nfound = true\nvoters = 3\nhost = [\"h\"]\nallow_origin = [\"https://o\"]\nmax_blob = 1\nmax_uploads = 1\nmax_connections = 16\nfailed_logins = 0\ntrusted_proxy = [\"::1\"]\nclient_idle = 5\nreserve = 0\nscrub_interval = \"7d\"\nrate = [\"scrub=1MiB\", \"min-upload=0\"]\ncache = \"1MiB\"\n\
                    no_vote = true\nworkers = 1\nlog_format = \"pretty\"\nlog = \"warn\"\n";
        let config = with_file(toml, "").unwrap();
        assert_eq!(config.bootstrap, ["http://b:1"]);
        assert_eq!(config.reserve, Reserve::Bytes(0));
        assert_eq!(
            config.scrub,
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
