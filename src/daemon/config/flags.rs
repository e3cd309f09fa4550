//! Declares the settings of `gossip-cdn node`, and parses them from flags, environment variables or
//! a TOML file.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use clap::builder::BoolishValueParser;
use gossip_cdn_dns::Location;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::model::layout::CopyCount;
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::Span;
use gossip_cdn_server::logging::LogFormat;
use serde::{Deserialize, Deserializer};

use super::root_key::KeyVariables;
use super::secret::SecretVariables;
use super::{ConfigError, LanSetting, OldBlobs, Openness};

/// Flags of `gossip-cdn node`, and their environment variables. The configuration file has the same
/// settings, except those that make sense for a single start only. It may also have the secrets,
/// for which there are no flags.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(
    rustdoc::bare_urls,
    rustdoc::invalid_html_tags,
    reason = "the comments of the fields are the text of --help, not Markdown"
)]
pub struct NodeArgs {
    /// TOML file with any of these settings; keys are the flag names, with _ instead of -. Its
    /// paths count from its own folder
    #[serde(skip)]
    #[arg(
        long,
        value_name = "FILE",
        env = "GOSSIP_CDN_CONFIG",
        help_heading = "Common"
    )]
    pub(super) config: Option<PathBuf>,
    /// Name of this node in `gossip-cdn member ls`, the console and the metrics. An empty node
    /// replaces a dead member that was given the same name [default: the machine's host name]
    #[arg(
        long,
        value_name = "NAME",
        env = "GOSSIP_CDN_NAME",
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) name: Option<String>,
    /// Address and port to listen on; port 0 picks a free one [default: 127.0.0.1:7701, or
    /// 0.0.0.0:7701 in a closed network that has a member on another machine]
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "GOSSIP_CDN_LISTEN",
        value_parser = parse_listen,
        help_heading = "Common"
    )]
    pub(super) listen: Option<SocketAddr>,
    /// Data folder; created if it is missing [default: ./gossip-cdn-data/node-<port>]
    #[arg(
        long,
        value_name = "DIR",
        env = "GOSSIP_CDN_DATA",
        help_heading = "Common"
    )]
    pub(super) data: Option<PathBuf>,
    /// On a locked node: serve the console and the APIs at this second address and port too
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "GOSSIP_CDN_ALSO_LISTEN",
        value_parser = parse_listen,
        help_heading = "Network"
    )]
    pub(super) also_listen: Option<SocketAddr>,
    /// Base URL of a bootstrap node; may be given several times [default: http://127.0.0.1:7700, or
    /// none on a locked node]
    #[arg(
        long,
        value_name = "URL",
        env = "GOSSIP_CDN_BOOTSTRAP",
        value_delimiter = ',',
        help_heading = "Network"
    )]
    pub(super) bootstrap: Vec<String>,
    /// Create a closed network, which only invited nodes can join (see `gossip-cdn invite`)
    #[arg(
        long,
        env = "GOSSIP_CDN_CLOSED",
        value_parser = BoolishValueParser::new(),
        help_heading = "Network"
    )]
    pub(super) closed: bool,
    /// Run without keys, and let anybody on the Internet read, write, delete and join.
    /// --open=local admits only members, private addresses and this machine's subnets, as
    /// --bootstrap and --lan do
    #[arg(
        long,
        value_name = "local",
        env = "GOSSIP_CDN_OPEN",
        num_args = 0..=1,
        default_missing_value = "true",
        help_heading = "Access"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) open: Option<Openness>,
    /// When an open network is locked: keep its blobs outside buckets public, so that their links
    /// still work, or make them private
    #[arg(
        long,
        value_name = "ACCESS",
        env = "GOSSIP_CDN_OLD_BLOBS",
        help_heading = "Access"
    )]
    pub(super) old_blobs: Option<OldBlobs>,
    /// Start without the root key of the last start. The links that it has shared at this node end
    /// for good. Use for one start only
    #[arg(
        long,
        env = "GOSSIP_CDN_DROP_ROOT_KEY",
        value_parser = BoolishValueParser::new(),
        help_heading = "Access"
    )]
    pub(super) drop_root_key: bool,
    /// Nodes of a private network, the same list on each: names or addresses, with ports if these
    /// differ from this node's. Empty nodes create the network when all of them have answered. See
    /// "Network secret" below
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "GOSSIP_CDN_PEERS",
        value_delimiter = ',',
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) peers: Vec<String>,
    /// Join a closed network without its secret. Pass an invitation from `gossip-cdn invite`: - for
    /// standard input, or a file name. GOSSIP_CDN_JOIN may also be its text. Only needed at the
    /// first start
    #[arg(
        long,
        value_name = "INVITATION",
        env = "GOSSIP_CDN_JOIN",
        hide_env_values = true,
        help_heading = "Network"
    )]
    pub(super) join: Option<String>,
    /// Use no bootstrap node; the node still contacts the members that it knows, and those named
    /// with `gossip-cdn member introduce`
    #[arg(
        long,
        env = "GOSSIP_CDN_NO_BOOTSTRAP",
        value_parser = BoolishValueParser::new(),
        help_heading = "Network"
    )]
    pub(super) no_bootstrap: bool,
    /// Base URL at which other nodes reach this one [default: from --listen]
    #[arg(
        long,
        value_name = "URL",
        env = "GOSSIP_CDN_ADVERTISE",
        help_heading = "Network"
    )]
    pub(super) advertise: Option<String>,
    /// Public base URL of this node, such as a proxy's https://files.example.org. It is used in
    /// links, and allowed as the console's origin [default: the address that each client uses]
    #[arg(
        long,
        value_name = "URL",
        env = "GOSSIP_CDN_PUBLIC_URL",
        help_heading = "Common"
    )]
    pub(super) public_url: Option<String>,
    /// Certificate chain for https:// clients, as PEM; reloaded when it changes. Requires --tls-key
    #[arg(
        long,
        value_name = "FILE",
        env = "GOSSIP_CDN_TLS_CERT",
        help_heading = "HTTPS"
    )]
    pub(super) tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert, as PEM
    #[arg(
        long,
        value_name = "FILE",
        env = "GOSSIP_CDN_TLS_KEY",
        help_heading = "HTTPS"
    )]
    pub(super) tls_key: Option<PathBuf>,
    /// Obtain and renew certificates for the host names of all sites and origins. Port 443 of each
    /// must reach this node, or in a closed network any of your nodes. By using this flag, you
    /// accept the certificate authority's terms of service
    #[arg(
        long,
        env = "GOSSIP_CDN_ACME",
        value_parser = BoolishValueParser::new(),
        help_heading = "HTTPS"
    )]
    pub(super) acme: bool,
    /// Obtain and renew a certificate for this host name of the node, and turn on --acme; may be
    /// given several times
    #[arg(
        long,
        value_name = "NAME",
        env = "GOSSIP_CDN_TLS_NAME",
        value_delimiter = ',',
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) tls_name: Vec<String>,
    /// Also listen on this address, such as 0.0.0.0:80, and redirect every request there to HTTPS
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "GOSSIP_CDN_REDIRECT_FROM",
        value_parser = parse_listen,
        help_heading = "HTTPS"
    )]
    pub(super) redirect_from: Option<SocketAddr>,
    /// Tell browsers to use only HTTPS for sites and origins, for this time, such as 365d (HSTS)
    #[arg(
        long,
        value_name = "TIME",
        env = "GOSSIP_CDN_HSTS",
        help_heading = "HTTPS"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) hsts: Option<Span>,
    /// ACME directory URL for --acme and --tls-name [default: Let's Encrypt]
    #[arg(
        long,
        value_name = "URL",
        env = "GOSSIP_CDN_ACME_DIRECTORY",
        help_heading = "HTTPS"
    )]
    pub(super) acme_directory: Option<String>,
    /// Run a name server on this address, such as 203.0.113.7:53, for the domains of
    /// `gossip-cdn dns`; may be given several times
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "GOSSIP_CDN_DNS",
        value_delimiter = ',',
        help_heading = "DNS"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) dns: Vec<String>,
    /// IP address to which the name servers send visitors of this node; may be given several times
    /// [default: the one that other nodes use]
    #[arg(
        long,
        value_name = "IP",
        env = "GOSSIP_CDN_PUBLIC_ADDRESS",
        value_delimiter = ',',
        help_heading = "DNS"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) public_address: Vec<String>,
    /// Latitude and longitude of this node, such as 40.7,-74.0, by which the name servers find the
    /// nearest one
    #[arg(
        long,
        value_name = "LAT,LON",
        env = "GOSSIP_CDN_LOCATION",
        allow_hyphen_values = true,
        help_heading = "DNS"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) location: Option<Location>,
    /// With --dns: a database of cities in the MaxMind DB format, which tells where clients are
    #[arg(
        long,
        value_name = "FILE",
        env = "GOSSIP_CDN_GEO_DATABASE",
        help_heading = "DNS"
    )]
    pub(super) geo_database: Option<PathBuf>,
    /// Name of the cluster; nodes of other clusters are refused [default: gossip-cdn]
    #[arg(
        long,
        value_name = "NAME",
        env = "GOSSIP_CDN_CLUSTER",
        help_heading = "Network"
    )]
    pub(super) cluster: Option<String>,
    /// Discover nodes on the local network by sending heartbeats to this multicast or broadcast
    /// address and port. Requires --cluster [default address: 239.255.77.1:7799]
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "GOSSIP_CDN_LAN",
        num_args = 0..=1,
        default_missing_value = "true",
        help_heading = "Network"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) lan: Option<LanSetting>,
    /// Create a message history if the node belongs to none; use it on one node of a new network
    #[arg(
        long,
        env = "GOSSIP_CDN_FOUND",
        value_parser = BoolishValueParser::new(),
        help_heading = "Network"
    )]
    pub(super) found: bool,
    /// Move this node with its files into the open network with that id, which `gossip-cdn doctor`
    /// shows. That cannot be undone; use it on every node of this node's network
    #[arg(
        long,
        value_name = "ID",
        env = "GOSSIP_CDN_MERGE_INTO",
        help_heading = "Network"
    )]
    pub(super) merge_into: Option<NetworkId>,
    /// Maximum number of nodes that vote on the order of writes and messages, 1 to 7: more voters
    /// tolerate more failures, fewer cause less traffic. Use the same value on all nodes [default:
    /// 7]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_VOTERS",
        help_heading = "Network"
    )]
    pub(super) voters: Option<usize>,
    /// Never become a voter; use it on a machine that often sleeps or is offline. The node still
    /// serves all requests, and the others do not need it for a majority
    #[arg(
        long,
        env = "GOSSIP_CDN_NO_VOTE",
        value_parser = BoolishValueParser::new(),
        help_heading = "Network"
    )]
    pub(super) no_vote: bool,
    /// Host name that requests may use, besides IP addresses, localhost and the advertised name; a
    /// locked node without sites accepts any name. May be given several times. For the names of
    /// sites, see `gossip-cdn site`
    #[arg(
        long,
        value_name = "NAME",
        env = "GOSSIP_CDN_HOST",
        value_delimiter = ',',
        help_heading = "Sites and origins"
    )]
    pub(super) host: Vec<String>,
    /// Allow writes from web pages of this origin (CORS), such as https://example.org; may be given
    /// several times
    #[arg(
        long,
        value_name = "ORIGIN",
        env = "GOSSIP_CDN_ALLOW_ORIGIN",
        value_delimiter = ',',
        help_heading = "Sites and origins"
    )]
    pub(super) allow_origin: Vec<String>,
    #[arg(skip)]
    pub(super) root_key: Option<String>,
    #[arg(skip)]
    pub(super) root_secret: Option<Secret>,
    #[serde(skip)]
    #[arg(skip = KeyVariables::read())]
    pub(super) key_variables: KeyVariables,
    #[arg(skip)]
    pub(super) secret: Option<Secret>,
    #[arg(skip)]
    pub(super) old_secret: Option<Secret>,
    #[serde(skip)]
    #[arg(skip = SecretVariables::read())]
    pub(super) secret_variables: SecretVariables,
    /// Buckets that the node creates when an S3 client first uses them, separated by commas
    #[arg(
        long,
        value_name = "NAMES",
        env = "S3_BUCKET",
        value_delimiter = ',',
        help_heading = "Access"
    )]
    pub(super) s3_bucket: Vec<String>,
    /// Make the buckets that clients create at this node ignore ACLs, as at MinIO; see `gossip-cdn
    /// bucket set`
    #[arg(
        long,
        env = "GOSSIP_CDN_IGNORE_ACLS",
        value_parser = BoolishValueParser::new(),
        help_heading = "Access"
    )]
    pub(super) ignore_acls: bool,
    /// On a locked node: make new blobs outside buckets public, unless their upload says otherwise
    #[arg(
        long,
        env = "GOSSIP_CDN_PUBLIC_BLOBS",
        value_parser = BoolishValueParser::new(),
        help_heading = "Access"
    )]
    pub(super) public_blobs: bool,
    /// On a locked node: accept keys sent over plain HTTP from public addresses, where others can
    /// read them
    #[arg(
        long,
        env = "GOSSIP_CDN_PLAIN_KEYS",
        value_parser = BoolishValueParser::new(),
        help_heading = "Access"
    )]
    pub(super) plain_keys: bool,
    /// Apply this setup file, as `gossip-cdn apply` does, unless the network has applied it before
    #[arg(
        long,
        value_name = "FILE",
        env = "GOSSIP_CDN_APPLY",
        help_heading = "Access"
    )]
    pub(super) apply: Option<PathBuf>,
    /// Keep access keys and shared links at this routine change of the network secret. `gossip-cdn
    /// secret --rotate` prints the value
    #[arg(
        long,
        value_name = "CHANGE",
        env = "GOSSIP_CDN_KEEP_KEYS",
        help_heading = "Network"
    )]
    pub(super) keep_keys: Option<String>,
    /// In a closed network: rotate this node's key. The node keeps its id, voting role and blobs.
    /// Use for one start only
    #[serde(skip)]
    #[arg(long, help_heading = "Network")]
    pub(super) new_key: bool,
    /// Largest blob that the node accepts [default: 64GiB]
    #[arg(
        long,
        value_name = "SIZE",
        env = "GOSSIP_CDN_MAX_BLOB",
        help_heading = "Limits"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) max_blob: Option<Size>,
    /// Maximum number of concurrent uploads [default: 256]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_MAX_UPLOADS",
        help_heading = "Limits"
    )]
    pub(super) max_uploads: Option<usize>,
    /// Maximum number of connections: half of them for requests in progress, and half for idle ones
    /// [default: 8192 on a locked node, or half of the open file limit if that is lower; no limit
    /// on an open node]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_MAX_CONNECTIONS",
        help_heading = "Limits"
    )]
    pub(super) max_connections: Option<usize>,
    /// Failed logins per minute after which a client address is throttled; 0 turns throttling off
    /// [default: 20]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_FAILED_LOGINS",
        help_heading = "Access"
    )]
    pub(super) failed_logins: Option<u32>,
    /// Take the client's address from the X-Forwarded-For or Forwarded header of this proxy; may be
    /// given several times
    #[arg(
        long,
        value_name = "ADDRESS[/BITS]",
        env = "GOSSIP_CDN_TRUSTED_PROXY",
        value_delimiter = ',',
        help_heading = "Access"
    )]
    pub(super) trusted_proxy: Vec<String>,
    /// Seconds that a client may stall in a download or an upload [default: 30]
    #[arg(
        long,
        value_name = "SECONDS",
        env = "GOSSIP_CDN_CLIENT_IDLE",
        help_heading = "Limits"
    )]
    pub(super) client_idle: Option<u64>,
    /// A rate in bytes per second for the whole node, such as repair=20MiB; may be given several
    /// times. `repair` limits the copies that this node takes over (by default 64MiB for each of
    /// its disks), `scrub` the reads of a scrub (16MiB for each disk), and `relay` what it relays
    /// for one member (64MiB). `min-upload` is the rate below which a client counts as idle (240).
    /// `dns` counts the responses to one network over UDP (200). 0 means no limit, except for
    /// `scrub`
    #[arg(
        long,
        value_name = "KIND=RATE",
        env = "GOSSIP_CDN_RATE",
        value_delimiter = ',',
        help_heading = "Limits"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) rate: Vec<String>,
    /// Disk space to keep free; uploads, messages and replication cannot use it [default: 5 % of
    /// the disk or 1GiB, whichever is smaller]
    #[arg(
        long,
        value_name = "SIZE",
        env = "GOSSIP_CDN_RESERVE",
        help_heading = "Storage"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) reserve: Option<Size>,
    /// Maximum disk space for blobs, including cached ones; 0 moves all blobs to other nodes
    /// [default: what the node's blobs use, plus what is free for more]
    #[arg(
        long,
        value_name = "SIZE",
        env = "GOSSIP_CDN_SPACE",
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) space: Option<Size>,
    /// Keep large files on this disk instead of in the data folder, and at most SIZE there; may be
    /// given several times. After the node's first start, a new disk also needs
    /// `gossip-cdn disk add`
    #[arg(
        long,
        value_name = "PATH[=SIZE]",
        env = "GOSSIP_CDN_DISK",
        value_delimiter = ',',
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) disk: Vec<String>,
    /// Store large blobs in an object store (s3://BUCKET/PREFIX, gs://... or az://...), and use the
    /// local disk as a cache. The endpoint and credentials are read from the AWS_, GOOGLE_ or
    /// AZURE_ environment variables
    #[arg(
        long,
        value_name = "URL",
        env = "GOSSIP_CDN_REMOTE_TIER",
        help_heading = "Storage"
    )]
    pub(super) remote_tier: Option<String>,
    /// Failure domain of this node; the copies of a blob and the votes go to different zones
    /// [default: a zone of its own]
    #[arg(
        long,
        value_name = "NAME",
        env = "GOSSIP_CDN_ZONE",
        help_heading = "Common"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) zone: Option<String>,
    /// Replication factor: a number, or `all`. Only used when this node creates a network; change
    /// it later with `gossip-cdn data settings` [default: 3]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_COPIES",
        help_heading = "Storage"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) copies: Option<CopyCount>,
    /// How long a key that was deleted from a strong bucket takes space; nodes may be away for
    /// longer [default: 1h]
    #[arg(
        long,
        value_name = "TIME",
        env = "GOSSIP_CDN_KEEP_TOMBSTONES",
        help_heading = "Storage"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) keep_tombstones: Option<Span>,
    /// Time between scrubs, which verify all data stored on the node; 0 disables automatic scrubs
    /// [default: 30d]
    #[arg(
        long,
        value_name = "TIME",
        env = "GOSSIP_CDN_SCRUB_INTERVAL",
        help_heading = "Storage"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) scrub_interval: Option<Span>,
    /// Memory for the database's page cache; a further 50 % of this amount is used for each of:
    /// frequently read files, responses of origins, and compressed text [default: 64MiB]
    #[arg(
        long,
        value_name = "SIZE",
        env = "GOSSIP_CDN_CACHE",
        help_heading = "Storage"
    )]
    #[serde(deserialize_with = "as_flag")]
    pub(super) cache: Option<Size>,
    /// Threads that serve HTTP [default: one for each processor]
    #[arg(
        long,
        value_name = "N",
        env = "GOSSIP_CDN_WORKERS",
        help_heading = "Limits"
    )]
    pub(super) workers: Option<usize>,
    /// Keep no statistics for `gossip-cdn traffic` and the console
    #[arg(
        long,
        env = "GOSSIP_CDN_NO_STATISTICS",
        value_parser = BoolishValueParser::new(),
        help_heading = "Logging"
    )]
    pub(super) no_statistics: bool,
    /// Format of the log on standard error [default: pretty]
    #[arg(
        long,
        value_name = "FORMAT",
        env = "GOSSIP_CDN_LOG_FORMAT",
        help_heading = "Logging"
    )]
    pub(super) log_format: Option<LogFormat>,
    /// Log filter, such as "warn" or "info,gossip_cdn=debug" [default: info]
    #[arg(
        long,
        value_name = "FILTER",
        env = "GOSSIP_CDN_LOG",
        help_heading = "Logging"
    )]
    pub(super) log: Option<String>,
}

impl NodeArgs {
    /// Merges these flags and environment variables with the settings of `file`, which have the
    /// lower precedence. A list replaces the file's list, except that the entries of `rate`
    /// follow those of the file.
    pub(super) fn merge(self, file: Self) -> Self {
        Self {
            config: self.config,
            name: self.name.or(file.name),
            listen: self.listen.or(file.listen),
            also_listen: self.also_listen.or(file.also_listen),
            data: self.data.or(file.data),
            bootstrap: list_or(self.bootstrap, file.bootstrap),
            closed: self.closed || file.closed,
            open: self.open.or(file.open),
            old_blobs: self.old_blobs.or(file.old_blobs),
            drop_root_key: self.drop_root_key || file.drop_root_key,
            peers: list_or(self.peers, file.peers),
            join: self.join.or(file.join),
            no_bootstrap: self.no_bootstrap || file.no_bootstrap,
            advertise: self.advertise.or(file.advertise),
            public_url: self.public_url.or(file.public_url),
            tls_cert: self.tls_cert.or(file.tls_cert),
            tls_key: self.tls_key.or(file.tls_key),
            acme: self.acme || file.acme,
            tls_name: list_or(self.tls_name, file.tls_name),
            redirect_from: self.redirect_from.or(file.redirect_from),
            hsts: self.hsts.or(file.hsts),
            acme_directory: self.acme_directory.or(file.acme_directory),
            dns: list_or(self.dns, file.dns),
            public_address: list_or(self.public_address, file.public_address),
            location: self.location.or(file.location),
            geo_database: self.geo_database.or(file.geo_database),
            cluster: self.cluster.or(file.cluster),
            lan: self.lan.or(file.lan),
            found: self.found || file.found,
            merge_into: self.merge_into.or(file.merge_into),
            voters: self.voters.or(file.voters),
            no_vote: self.no_vote || file.no_vote,
            host: list_or(self.host, file.host),
            allow_origin: list_or(self.allow_origin, file.allow_origin),
            root_key: file.root_key,
            root_secret: file.root_secret,
            key_variables: self.key_variables,
            secret: file.secret,
            old_secret: file.old_secret,
            secret_variables: self.secret_variables,
            s3_bucket: list_or(self.s3_bucket, file.s3_bucket),
            ignore_acls: self.ignore_acls || file.ignore_acls,
            public_blobs: self.public_blobs || file.public_blobs,
            plain_keys: self.plain_keys || file.plain_keys,
            apply: self.apply.or(file.apply),
            keep_keys: self.keep_keys.or(file.keep_keys),
            new_key: self.new_key,
            max_blob: self.max_blob.or(file.max_blob),
            max_uploads: self.max_uploads.or(file.max_uploads),
            max_connections: self.max_connections.or(file.max_connections),
            failed_logins: self.failed_logins.or(file.failed_logins),
            trusted_proxy: list_or(self.trusted_proxy, file.trusted_proxy),
            client_idle: self.client_idle.or(file.client_idle),
            rate: [file.rate, self.rate].concat(),
            reserve: self.reserve.or(file.reserve),
            space: self.space.or(file.space),
            disk: list_or(self.disk, file.disk),
            remote_tier: self.remote_tier.or(file.remote_tier),
            zone: self.zone.or(file.zone),
            copies: self.copies.or(file.copies),
            keep_tombstones: self.keep_tombstones.or(file.keep_tombstones),
            scrub_interval: self.scrub_interval.or(file.scrub_interval),
            cache: self.cache.or(file.cache),
            workers: self.workers.or(file.workers),
            no_statistics: self.no_statistics || file.no_statistics,
            log_format: self.log_format.or(file.log_format),
            log: self.log.or(file.log),
        }
    }
}

/// Returns `list`, or `fallback` if `list` is empty.
fn list_or(list: Vec<String>, fallback: Vec<String>) -> Vec<String> {
    if list.is_empty() { fallback } else { list }
}

/// Reads the configuration file. A syntax error is reported with its line number.
pub(super) fn read_file(path: &Path) -> Result<NodeArgs, ConfigError> {
    let invalid = |reason: String| {
        ConfigError(format!(
            "--config {}: {reason}; correct the file or omit the flag",
            path.display()
        ))
    };
    let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;

    toml::from_str(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let text_before = text.get(..offset).unwrap_or_default();
        let line = text_before.matches('\n').count() + 1;
        let message = error.message().replace('\n', ", ");
        invalid(format!("line {line}: {message}"))
    })
}

/// Deserializes a value of the file with the parser of its flag. The value may be a string, a
/// number or a boolean.
fn as_flag<'de, D: Deserializer<'de>, T: FromStr<Err: fmt::Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let value = serde_json::Value::deserialize(deserializer)?;
    let text = match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };
    text.parse().map(Some).map_err(serde::de::Error::custom)
}

/// Deserializes a list of strings in the file. A single string counts as a list of one.
fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let mut value = serde_json::Value::deserialize(deserializer)?;
    if !value.is_array() {
        value = serde_json::Value::Array(vec![value]);
    }
    serde_json::from_value(value).map_err(serde::de::Error::custom)
}

fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "expected an address and port such as 127.0.0.1:7701, or 0.0.0.0:7701 for all addresses"
            .into()
    })
}
