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

use std::time::Duration;

use awc::http::Method;
pub use gossip_cdn_schema::site::Release;
pub use gossip_cdn_schema::site::admin::RolloutResponse;
use gossip_cdn_schema::site::{Series, SiteHead};
use tokio::time::{Instant, sleep};

pub use self::build::{Build, Dialect};
#[doc(hidden)]
pub use self::build::{is_hidden, is_hidden_name};
use crate::client::with_query;
use crate::{Client, Error};

/// How long a publisher waits for the nodes.
const ROLLOUT: Duration = Duration::from_mins(1);
/// The pause between two questions. A node takes a few seconds to answer that others are not ready.
const PAUSE: Duration = Duration::from_millis(200);

/// Where and how to make a release.
pub struct Publication<'a> {
    /// The client, whose key may read, write and delete in the site's bucket.
    pub client: &'a Client,
    /// The name of the site.
    pub site: &'a str,
    /// The name of the preview to make, in place of the live release.
    pub preview: Option<&'a str>,
    /// What the list of releases says about it.
    pub message: Option<&'a str>,
    /// Whether it ends all earlier releases and all previews, and deletes their files.
    pub withdraws: bool,
    /// Gets the size of each file that has been sent, in bytes.
    pub on_sent: &'a dyn Fn(u64),
}

/// A release that is live, or a preview that is ready.
#[derive(Debug)]
pub struct Published {
    /// The release.
    pub release: Release,
    /// How many files were sent for it.
    pub sent: usize,
    /// Why some old files stay until the next release, if they do.
    pub cleanup_error: Option<Error>,
}

impl<'a> Publication<'a> {
    /// A live release of that site, which keeps the earlier ones.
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

    /// Sends the files that the site lacks, and switches to them. If it fails or is interrupted,
    /// the site stays as it was.
    pub async fn publish(&self, build: &Build) -> Result<Published, Error> {
        let published = self.apply(build).await?;
        if self.withdraws && self.preview.is_none() {
            self.withdraw_previews().await.map_err(|error| {
                Error::Failed(format!("the release is live, but previews stay: {error}"))
            })?;
        }
        Ok(published)
    }
}

impl Client {
    /// Makes a new release with the files of an earlier one: by default, the one before the live
    /// one. It keeps the passwords of all releases since then.
    pub async fn roll_back(&self, site: &str, to: Option<u64>) -> Result<Release, Error> {
        // The target is chosen once, so that two people who roll back at the same time do not go
        // back twice.
        let head = self
            .site_head(site, Series::Releases)
            .await?
            .unwrap_or_default();
        let none = || {
            Error::NotFound(format!(
                "{site} has no earlier release; see `gossip-cdn site releases {site}`"
            ))
        };
        let to = to
            .or(head.previous().map(|release| release.number))
            .ok_or_else(none)?;
        self.change(Method::POST, &format!("/-/sites/{site}/rollback?to={to}"))
            .await
    }

    /// The releases or the previews of a site; `None` if it has never had any.
    pub async fn site_head(&self, site: &str, series: Series) -> Result<Option<SiteHead>, Error> {
        Ok(release::read(self, site, &series.head())
            .await?
            .map(|(head, _)| head))
    }

    /// Waits until all live nodes serve a release or a preview, but for a minute at most. The
    /// result names the others.
    pub async fn await_rollout(
        &self,
        site: &str,
        release: &Release,
        preview: Option<&str>,
    ) -> Result<RolloutResponse, Error> {
        let query = [
            (
                "release",
                preview.is_none().then(|| release.number.to_string()),
            ),
            ("preview", preview.map(str::to_owned)),
        ];
        let deadline = Instant::now() + ROLLOUT;
        loop {
            let rollout: RolloutResponse = self
                .change(
                    Method::POST,
                    &with_query(&format!("/-/sites/{site}/rollout"), &query),
                )
                .await?;
            if rollout.pending.is_empty() || Instant::now() > deadline {
                return Ok(rollout);
            }
            sleep(PAUSE).await;
        }
    }
}
