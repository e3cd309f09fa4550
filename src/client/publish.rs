//! Publishes a folder as the new release of a site, and goes back to earlier ones (proposal 0050).
//!
//! ```no_run
//! use gossip_cdn_client::publish::{Build, Dialect, Publication};
//!
//! # async fn example(client: gossip_cdn_client::Client) -> Result<(), gossip_cdn_client::Error> {
//! let build = Build::read("dist".into(), Dialect::Netlify).await?;
//! let published = Publication::new(&client, "blog").publish(&build).await?;
//! client.await_rollout("blog", &published.release, None).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The site must exist, and allow each of the build's [proxy targets](Build::proxy_targets).

mod build;
mod cloudflare;
mod host_features;
mod netlify;
mod release;

use std::collections::BTreeSet;
use std::time::Duration;

use awc::http::Method;
pub use gossip_cdn_schema::site::Release;
pub use gossip_cdn_schema::site::admin::RolloutResponse;
use gossip_cdn_schema::site::{Index, Series, SiteHead};
use tokio::time::{Instant, sleep};

pub use self::build::{Build, Dialect};
#[doc(hidden)]
pub use self::build::{is_hidden, is_hidden_name};
use crate::client::with_query;
use crate::{Client, Error};

/// How long a publisher waits until all nodes serve a release.
const ROLLOUT_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between two polls of a rollout. A node itself waits a few seconds before it answers
/// that others are not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Where and how to make a release.
pub struct Publication<'a> {
    /// The client, whose key may read, write and delete in the site's bucket.
    pub client: &'a Client,
    /// The name of the site.
    pub site: &'a str,
    /// The name of the preview to make, in place of the live release.
    pub preview: Option<&'a str>,
    /// A note about the release, which the list of releases shows.
    pub message: Option<&'a str>,
    /// Whether the release ends all earlier releases and all previews, and deletes their files.
    pub withdraws: bool,
    /// Called with the size in bytes of each file that has been sent.
    pub on_sent: &'a dyn Fn(u64),
}

/// A release that is live, or a preview that is ready.
#[derive(Debug)]
pub struct Published {
    /// The release.
    pub release: Release,
    /// How many files were sent for it.
    pub sent: usize,
    /// The error that has prevented the deletion of some old files. They stay until the next
    /// release.
    pub cleanup_error: Option<Error>,
}

impl<'a> Publication<'a> {
    /// Creates a publication of a live release of `site`, which keeps the earlier releases.
    pub fn new(client: &'a Client, site: &'a str) -> Self {
        Self {
            client,
            site,
            preview: None,
            message: None,
            withdraws: false,
            on_sent: &|_| {},
        }
    }

    /// Uploads the files of `build` that the site lacks, and switches the site to the new release.
    /// If this fails or is interrupted before the switch, the site stays as it was.
    pub async fn publish(&self, build: &Build) -> Result<Published, Error> {
        let published = self.make_release(build).await?;
        if self.withdraws && self.preview.is_none() {
            self.withdraw_previews().await.map_err(|error| {
                Error::Failed(format!("the release is live, but previews stay: {error}"))
            })?;
        }
        Ok(published)
    }
}

impl Client {
    /// Makes a new release with the files of the earlier release number `to`, or by default of the
    /// release before the live one. The new release keeps the passwords of all releases since then.
    pub async fn roll_back(&self, site: &str, to: Option<u64>) -> Result<Release, Error> {
        // The client chooses the target, so that two people who roll back at the same time do not
        // go back twice.
        let head = self
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        let previous = head.previous().map(|release| release.number);
        let Some(to) = to.or(previous) else {
            return Err(Error::NotFound(format!(
                "{site} has no earlier release; see `gossip-cdn site releases {site}`"
            )));
        };
        self.change(Method::POST, &format!("/-/sites/{site}/rollback?to={to}"))
            .await
    }

    /// Returns the releases or the previews of a site, or `None` if it has never had any.
    pub async fn site_head(&self, site: &str, series: Series) -> Result<Option<SiteHead>, Error> {
        let object = release::read_json(self, site, &series.head()).await?;
        Ok(object.map(|(head, _etag)| head))
    }

    /// Returns the paths of the files in the live release of a site. The set is empty if the site
    /// has no release, or if the index of that release was deleted.
    pub async fn live_paths(&self, site: &str) -> Result<BTreeSet<String>, Error> {
        let head = self.site_head(site, Series::Releases).await?;
        let Some(live) = head.as_ref().and_then(|head| head.releases.first()) else {
            return Ok(BTreeSet::new());
        };
        let key = live.index_key(Series::Releases);
        match release::read_json::<Index>(self, site, &key).await? {
            Some((index, _etag)) => Ok(index.files.into_keys().collect()),
            None => Ok(BTreeSet::new()),
        }
    }

    /// Waits until all live nodes serve `release`, or the `preview` with that name, but for a
    /// minute at most. The result names the nodes that do not serve it yet.
    pub async fn await_rollout(
        &self,
        site: &str,
        release: &Release,
        preview: Option<&str>,
    ) -> Result<RolloutResponse, Error> {
        let parameter = match preview {
            Some(name) => ("preview", Some(name.to_owned())),
            None => ("release", Some(release.number.to_string())),
        };
        let path = with_query(&format!("/-/sites/{site}/rollout"), &[parameter]);

        let deadline = Instant::now() + ROLLOUT_TIMEOUT;
        loop {
            let rollout: RolloutResponse = self.change(Method::POST, &path).await?;
            if rollout.pending.is_empty() || Instant::now() > deadline {
                return Ok(rollout);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
