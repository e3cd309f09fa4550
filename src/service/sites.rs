//! Web sites: which host name leads to which bucket, and the releases and the rules in a bucket (proposal 0050).
//!
//! 1. A name comes from the node's configuration, or from the settings of a bucket. The first wins, and a bucket never
//!    gets a name under which the node's API answers.
//! 2. Heads, indexes and rules are a stranger's input. Their size is limited, and they are parsed once for each content.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use gossip_cdn_protocol::model::bucket::SiteSettings;
use gossip_cdn_protocol::{ContentHash, StoreError, WallTime};
use gossip_cdn_schema::site::{HEAD, Index, MAX_INDEX, RULE_FILES, Rules, SiteHead};
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::time::{Instant, sleep};

use crate::buckets::Bucket;
use crate::read::Found;
use crate::{Error, Service, Settings};

/// The most names of one bucket.
const MAX_DOMAINS: usize = 16;
/// The least time between two readings of all buckets' settings.
const REFRESH: Duration = Duration::from_millis(500);
/// The most bytes of objects whose parsed form is kept.
const MAX_PARSED: u64 = 4 * MAX_INDEX;

/// What a host name leads to.
#[derive(Debug, Clone)]
pub struct SiteName {
    /// The name as it is configured, perhaps with a `*`.
    pub name: String,
    /// The bucket.
    pub bucket: String,
    /// The label that the `*` has matched.
    pub preview: Option<String>,
}

/// The index of a release, and its rules.
#[derive(Debug)]
pub struct LoadedRelease {
    /// The index.
    pub index: Index,
    /// The rules in it.
    pub rules: Rules,
}

/// The sites of a node.
pub struct Sites {
    /// The buckets, by their names.
    names: RwLock<BTreeMap<String, String>>,
    /// Lets a node without sites skip the lock.
    has_names: AtomicBool,
    /// Whether this node has had a site or an origin since its start.
    has_hosted: AtomicBool,
    heads: Parsed<SiteHead>,
    releases: Parsed<LoadedRelease>,
    /// By the hashes of both files.
    rules: Parsed<Rules>,
}

/// What was parsed, or why it cannot be used, with the size of its text.
type Parsed<T> = Cache<ContentHash, (Result<Arc<T>, String>, u64), BySize>;

#[derive(Clone)]
struct BySize;

impl<T> Weighter<ContentHash, (T, u64)> for BySize {
    fn weight(&self, _: &ContentHash, (_, size): &(T, u64)) -> u64 {
        size + 1024
    }
}

/// A cache with one shard, because an item must fit into its shard.
fn parsed<T>() -> Parsed<T> {
    let options = quick_cache::OptionsBuilder::new().shards(1).estimated_items_capacity(64).weight_capacity(MAX_PARSED).build();
    Cache::with_options(options.expect("the options are constant and valid"), BySize, Default::default(), Default::default())
}

impl Sites {
    pub(crate) fn new(settings: &Settings) -> Self {
        let has_names = !settings.sites.is_empty();
        let names = RwLock::new(settings.sites.clone());
        Self { names, has_names: has_names.into(), has_hosted: has_names.into(), heads: parsed(), releases: parsed(), rules: parsed() }
    }

    /// What the host name that `host` gives leads to. It is called only if there are sites, and returns lowercase.
    pub fn find(&self, host: impl FnOnce() -> Option<String>) -> Option<SiteName> {
        let (host, names) = (self.has_names.load(Ordering::Relaxed).then(host)??, self.names.read());
        let site = |name: String, preview: Option<&str>| {
            Some(SiteName { bucket: names.get(&name)?.clone(), name, preview: preview.map(Into::into) })
        };
        site(host.clone(), None).or_else(|| host.split_once('.').and_then(|(label, rest)| site(format!("*.{rest}"), Some(label))))
    }

    /// Notes that other people's scripts may run under some host names of this node.
    pub fn on_hosting(&self) {
        self.has_hosted.store(true, Ordering::Relaxed);
    }

    /// Whether this node has had a site or an origin since its start. Removing one does not take back what its scripts
    /// have read.
    pub fn has_hosted(&self) -> bool {
        self.has_hosted.load(Ordering::Relaxed)
    }

    /// The bucket of each name at this node.
    pub fn buckets(&self) -> BTreeMap<String, String> {
        self.names.read().clone()
    }

    /// The names at this node: those of one bucket, or all.
    pub fn names(&self, of: Option<&str>) -> Vec<String> {
        self.names.read().iter().filter(|(_, bucket)| of.is_none_or(|of| of == *bucket)).map(|(name, _)| name.clone()).collect()
    }
}

impl Service {
    /// Whether a bucket is served by its releases. A public access block suspends that.
    pub fn has_releases(&self, bucket: &str) -> Result<bool, StoreError> {
        Ok(self.buckets.bucket(bucket)?.is_some_and(|Bucket { config, .. }| config.site.is_some() && !config.access_block().ignore_acls))
    }

    /// Adds a name to the settings of a site, unless it is taken.
    pub fn add_domain(&self, site: &mut SiteSettings, bucket: &str, name: &str) -> Result<(), Error> {
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if name.len() > 253 || !name.contains('.') || !name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label) {
            return Err(Error::Invalid(
                "bad-settings",
                "A domain is a host name in lowercase, such as www.example.org or *.example.org.".into(),
            ));
        }
        let taken = |why: &str| Err(Error::Conflict("domain-taken", format!("{name} {why}.")));
        if self.is_own_name(name) {
            return taken("is or covers a name of the node's own API, such as one in --host. Choose another one");
        }
        if let Some(other) = self.domains()?.remove(name).filter(|other| other != bucket) {
            return taken(&format!("belongs to the site {other}. Publish that one with --remove-domain first"));
        }
        site.domains.insert(name.to_owned());
        if site.domains.len() > MAX_DOMAINS {
            taken(&format!("is one more than the {MAX_DOMAINS} names that a site can have"))
        } else {
            Ok(())
        }
    }

    /// Reads the names in the settings of all buckets again.
    pub fn refresh_domains(&self) -> Result<(), StoreError> {
        let names = self.domains()?;
        if !names.is_empty() {
            self.sites.on_hosting();
        }
        self.sites.has_names.store(!names.is_empty(), Ordering::Relaxed);
        *self.sites.names.write() = names;
        Ok(())
    }

    /// Does that whenever the store has changed, in at most a hundredth of the time. Never returns.
    pub async fn follow_domains(&self) {
        let mut read_at = None;
        loop {
            let (start, commits) = (Instant::now(), self.store.commits());
            if read_at != Some(commits) && self.refresh_domains().is_ok() {
                read_at = Some(commits);
            }
            sleep(REFRESH.max(start.elapsed() * 100).min(REFRESH * 60)).await;
        }
    }

    fn domains(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let mut names = self.settings.sites.clone();
        for bucket in self.buckets.list("", "", usize::MAX)? {
            let domains = bucket.config.site.unwrap_or_default().domains;
            for name in domains.into_iter().filter(|name| !self.is_own_name(name)) {
                names.entry(name).or_insert_with(|| bucket.name.clone());
            }
        }
        Ok(names)
    }

    /// Whether the script of a site or an origin may have run under that host name since that time.
    pub(crate) fn may_have_hosted(&self, host: &str, since: WallTime) -> bool {
        let is_reserved = !host.contains('.') || self.is_own_name(host);
        let was_restarted = u128::from(self.now().0.saturating_sub(since.0)) > self.uptime().as_millis();
        self.sites.find(|| Some(host.to_owned())).is_some() || !is_reserved && (self.sites.has_hosted() || was_restarted)
    }

    fn is_own_name(&self, name: &str) -> bool {
        captures_api(name, &self.settings.own_names)
    }

    /// The live release of a site, or a preview, as this node knows it; `None` if there is none, or if an object of it is
    /// missing here.
    pub async fn release(&self, bucket: &str, preview: Option<&str>) -> Result<Option<Arc<LoadedRelease>>, Error> {
        let parse_head = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| error.to_string());
        let parse_index = |json: Vec<u8>| {
            let index: Index = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
            Rules::parse(&index.rules).map(|rules| LoadedRelease { index, rules })
        };
        let Some(head) = self.load(&self.sites.heads, bucket, HEAD, parse_head).await? else { return Ok(None) };
        let Some(release) = head.shown(preview, self.now()) else { return Ok(None) };
        self.load(&self.sites.releases, bucket, &release.index_key(), parse_index).await
    }

    /// The rules in those of a plain bucket's rule files that `may_read` allows. Fails if one has an error, because the
    /// rule that is not understood may be meant to protect the site.
    pub async fn rules(&self, bucket: &str, may_read: impl Fn(&str) -> bool) -> Result<Arc<Rules>, Error> {
        let find = |name: &str| self.find_live(self.buckets.id(bucket, name)).map(|found| found.filter(|_| may_read(name)));
        let files = [find(RULE_FILES[0])?, find(RULE_FILES[1])?];
        let hashes = files.each_ref().map(|file| file.as_ref().map_or([0; 32], |file| file.payload.hash.0));
        let parse = async {
            let mut texts = [const { String::new() }; 2];
            for (text, file) in texts.iter_mut().zip(files) {
                *text = if let Some(file) = file { String::from_utf8_lossy(&self.read_whole(file).await?).into() } else { String::new() };
            }
            Ok::<_, Error>((Rules::parse(&texts).map(Arc::new), texts.concat().len() as u64))
        };
        let (rules, _) = self.sites.rules.get_or_insert_async(&ContentHash::of(hashes.as_flattened()), Box::pin(parse)).await?;
        rules.map_err(|why| Error::internal(format_args!("the site {bucket} is not served until its rules are corrected: {why}")))
    }

    async fn load<T>(
        &self,
        cache: &Parsed<T>,
        bucket: &str,
        key: &str,
        parse: impl FnOnce(Vec<u8>) -> Result<T, String>,
    ) -> Result<Option<Arc<T>>, Error> {
        let Some(found) = self.find_live(self.buckets.id(bucket, key))? else { return Ok(None) };
        let (hash, size) = (found.payload.hash, found.payload.size);
        let loaded = match cache.get(&hash) {
            Some(loaded) => Ok(loaded),
            None => {
                let parse = async { self.read_whole(found).await.map(|bytes| (parse(bytes).map(Arc::new), size)) };
                Box::pin(cache.get_or_insert_async(&hash, parse)).await
            }
        };
        match loaded {
            Err(Error::Deleted(_) | Error::UnknownVersion) => Ok(None),
            loaded => loaded?.0.map(Some).map_err(|why| Error::internal(format_args!("{bucket}/{key} is not part of a site: {why}"))),
        }
    }

    /// The bytes of exactly that version. Fails with [`Error::UnknownVersion`] if it was replaced, and they are gone.
    async fn read_whole(&self, found: Found) -> Result<Vec<u8>, Error> {
        let (hash, size) = (found.payload.hash, found.payload.size);
        if size > MAX_INDEX {
            return Err(Error::internal(format_args!("the rules and the index of a site can have at most {MAX_INDEX} bytes")));
        }
        found.release();
        let (_, (), opened) =
            self.read(found, |found| if found.payload.hash == hash { Ok((0..size, ())) } else { Err(Error::UnknownVersion) }).await?;
        opened.stream(0..size).map_ok(Vec::from).try_concat().await.map_err(Error::internal)
    }
}

/// Whether a name, which may start with `*.`, stands for an address, `localhost`, or one of the node's own names.
pub fn captures_api(name: &str, own_names: &[String]) -> bool {
    // Browsers take any name that ends in a number for an address.
    let is_address = name.rsplit('.').next().is_some_and(|label| label.bytes().all(|byte| byte.is_ascii_digit()));
    is_address || name == "localhost" || own_names.iter().any(|own| covers(name, own))
}

/// Whether a name, which may start with `*.`, stands for that host.
fn covers(name: &str, host: &str) -> bool {
    name == host || name.strip_prefix("*.").is_some_and(|parent| host.split_once('.').is_some_and(|(_, rest)| rest == parent))
}
