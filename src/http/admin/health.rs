//! `GET /-/health`, which tells whether the data of the whole network is safe, and
//! `GET /-/health/files`, which names the files that are not.

use std::pin::pin;
use std::sync::atomic::AtomicU64;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::{BlobId, WallTime};
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::health::{AtRiskPage, FileCounts, HealthResponse, Storage};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::health::{HealthReport, Safety};
use gossip_cdn_service::{Error, Service};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use serde::Deserialize;

use crate::auth::may::MayReadNode;
use crate::errors::HttpError;
use crate::links::base_url_of;
use crate::syntax::flags::is_set;
use crate::uncached_json;

/// The maximum number of pages of records that one request checks.
const MAX_PAGES_CHECKED: usize = 64;
/// A request stops checking records once it has found this many files.
const MAX_LISTED: usize = 1000;
/// The summary states when a count began if it is older than this.
const RECENT_MILLIS: u64 = 60_000;

/// How recent the answer must be.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct HealthQuery {
    /// Begins a new count, unless one has lately found 50,000 files or more to be safe, and no
    /// member has changed since. Repeat the request without this parameter until `counting` is
    /// false.
    fresh: Option<String>,
}

/// The query of a page of files.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AtRiskQuery {
    /// Lists only the files that have no copy on any node that answers.
    lost: Option<String>,
    /// The pagination cursor: the value of `next` in the previous page.
    after: Option<String>,
}

/// Tells how many files of the whole network have all their copies, too few, or none.
///
/// The node counts in the background, and answers with its last result if the count takes more than
/// half a second.
#[utoipa::path(
    tag = "node",
    params(HealthQuery),
    responses((status = 200, description = "The last count", body = HealthResponse)),
)]
#[get("/-/health")]
pub(crate) async fn health(
    _may: MayReadNode,
    query: Query<HealthQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let must_be_fresh = query.fresh.as_deref().is_some_and(is_set);
    let (report, is_counting) = service.health.report(must_be_fresh).await?;
    Ok(uncached_json(HealthResponse {
        summary: summary(report, is_counting, service.now()),
        files: report.map(|report| report.files),
        storage: report.map(|report| report.storage),
        counted: report.map(|report| rfc3339(report.began)),
        counting: is_counting,
        partial: report.is_some_and(|report| report.is_partial),
    }))
}

/// Summarizes the last count of the files in a few sentences. `is_counting` says whether a count is
/// running now.
fn summary(report: Option<HealthReport>, is_counting: bool, now: WallTime) -> String {
    let Some(report) = report else {
        let sentence = if is_counting {
            "The copies of the files have not been counted yet."
        } else {
            "This node is not ready, so it cannot tell whether the files have their copies."
        };
        return sentence.to_owned();
    };
    let caveat = match report.fewest_copies {
        Some(1) => " But this network keeps only one copy of a file, so a lost disk loses data.",
        Some(2) => " This network keeps only two copies of a file.",
        _ => "",
    };
    let findings = report.files.summary() + caveat + &report.storage.summary();

    let time = rfc3339(report.began);
    let age_millis = now.0.saturating_sub(report.began.0);
    if report.is_partial {
        format!("{findings} That covers only the files that have been counted so far.")
    } else if is_counting {
        format!("{findings} That was at {time}; a new count is under way.")
    } else if age_millis > RECENT_MILLIS {
        format!("{findings} That was at {time}.")
    } else {
        findings
    }
}

/// Lists the blobs and objects that have too few copies, or none.
///
/// A page may be empty although `next` is set.
#[utoipa::path(
    tag = "node",
    params(AtRiskQuery),
    responses(
        (status = 200, description = "A page of files", body = AtRiskPage),
        (
            status = 400,
            description = "The cursor is invalid",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/health/files")]
pub(crate) async fn at_risk(
    _may: MayReadNode,
    request: HttpRequest,
    query: Query<AtRiskQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let min_severity = if query.lost.as_deref().is_some_and(is_set) {
        Safety::Unavailable
    } else {
        Safety::UnderReplicated
    };
    let base_url = base_url_of(&request, &service.settings);
    let now = service.now();
    let mut cursor = query
        .after
        .as_deref()
        .map(str::parse::<BlobId>)
        .transpose()?;

    let mut blobs = Vec::new();
    let mut recoverable = false;
    let pages = service.health.checker.pages(cursor, min_severity);
    let mut pages = pin!(pages.take(MAX_PAGES_CHECKED));
    while blobs.len() < MAX_LISTED
        && let Some(page) = pages.try_next().await?
    {
        for file in page.files {
            // The response says whether some listed file, though unreadable now, is not known to be
            // lost.
            if matches!(file.safety, Safety::Unavailable | Safety::Damaged) {
                recoverable = true;
            }
            let payload = service
                .encryption
                .decrypt_if_possible(file.blob, &file.payload);
            let mut blob =
                BlobResponse::new(&base_url, file.blob, file.version, Some(&payload), now);
            blob.copies = Some(file.copies);
            blob.state = Some(file.safety);
            blobs.push(blob);
        }
        cursor = page.next;
    }

    let absent_members = service.absent_members().await?;
    Ok(uncached_json(AtRiskPage {
        blobs,
        absent: absent_members.iter().map(ToString::to_string).collect(),
        recoverable,
        next: cursor.map(|blob| blob.to_string()),
    }))
}

/// Registers the metrics of the last count of the files. Registers none before the first count.
pub(super) async fn register(registry: &mut Registry, service: &Service) -> Result<(), Error> {
    let must_be_fresh = false;
    let (report, _is_counting) = service.health.report(must_be_fresh).await?;
    let Some(report) = report else {
        return Ok(());
    };

    let FileCounts {
        replicated,
        copying,
        under_replicated,
        unavailable,
        damaged,
        lost,
    } = report.files;
    let files = Family::<[(&'static str, &'static str); 1], Gauge<u64, AtomicU64>>::default();
    for (state, count) in [
        ("replicated", replicated),
        ("copying", copying),
        ("under_replicated", under_replicated),
        ("unavailable", unavailable),
        ("damaged", damaged),
        ("lost", lost),
    ] {
        files.get_or_create(&[("state", state)]).set(count);
    }
    registry.register(
        "files",
        "Blobs and objects of the whole network, by the state of their copies",
        files,
    );

    let Storage {
        may_lose_nodes,
        bytes,
        converting_bytes,
        ..
    } = report.storage;
    registry.register(
        "files_stored_bytes",
        "Size of all files of the network after compression, without further copies",
        ConstGauge::new(bytes),
    );
    registry.register(
        "files_converting_bytes",
        "How much of that size is not yet stored as the setting `code` asks",
        ConstGauge::new(converting_bytes),
    );
    if let Some(nodes) = may_lose_nodes {
        registry.register(
            "may_lose_nodes",
            "How many more nodes the network may lose without losing a file",
            ConstGauge::new(nodes),
        );
    }

    let began = ConstGauge::new(report.began.0 / 1000);
    registry.register(
        "files_counted_timestamp_seconds",
        "Unix time at which the last count of the files began",
        began,
    );
    Ok(())
}
