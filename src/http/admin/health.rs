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
use gossip_cdn_service::health::{CheckedFile, HealthReport, Safety};
use gossip_cdn_service::{Error, Service};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use serde::Deserialize;

use crate::NO_STORE;
use crate::auth::may::MayRead;
use crate::errors::HttpError;
use crate::links::base_url_of;
use crate::syntax::flags::is_set;

/// How many pages of records one request checks.
const PAGES: usize = 64;
/// A page of files ends when it has at least so many.
const MAX_LISTED: usize = 1000;
/// The summary gives the time of a count that is older than so many milliseconds.
const RECENT: u64 = 60_000;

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
    _may: MayRead,
    query: Query<HealthQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let (report, counting) = service
        .health
        .report(query.fresh.as_deref().is_some_and(is_set))
        .await?;
    let summary = summary(report, counting, service.now());
    let partial = report.is_some_and(|report| report.is_partial);
    let (files, counted) = report
        .map(|report| (report.files, rfc3339(report.began)))
        .unzip();
    let storage = report.map(|report| report.storage);
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(HealthResponse {
            summary,
            files,
            storage,
            counted,
            counting,
            partial,
        }))
}

fn summary(report: Option<HealthReport>, is_counting: bool, now: WallTime) -> String {
    let Some(HealthReport {
        files,
        fewest_copies,
        storage,
        began,
        is_partial,
    }) = report
    else {
        return match is_counting {
            true => "The copies of the files have not been counted yet.".to_owned(),
            false => "This node is not ready, so it cannot tell whether the files have their \
                      copies."
                .to_owned(),
        };
    };
    let caveat = match fewest_copies {
        Some(1) => " But this network keeps only one copy of a file, so a lost disk loses data.",
        Some(2) => " This network keeps only two copies of a file.",
        _ => "",
    };
    let files = files.summary() + caveat + &storage.summary();
    let time = rfc3339(began);
    if is_partial {
        format!("{files} That covers only the files that have been counted so far.")
    } else if is_counting {
        format!("{files} That was at {time}; a new count is under way.")
    } else if now.0.saturating_sub(began.0) > RECENT {
        format!("{files} That was at {time}.")
    } else {
        files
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
    _may: MayRead,
    request: HttpRequest,
    query: Query<AtRiskQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let least = if query.lost.as_deref().is_some_and(is_set) {
        Safety::Unavailable
    } else {
        Safety::UnderReplicated
    };
    let base_url = base_url_of(&request, &service.settings);
    let now = service.now();
    let mut blobs = Vec::new();
    let describe = |file: CheckedFile| {
        let mut blob =
            BlobResponse::new(&base_url, file.blob, file.version, Some(&file.payload), now);
        blob.copies = Some(file.copies);
        blob
    };
    let mut next = query
        .after
        .as_deref()
        .map(str::parse::<BlobId>)
        .transpose()?;
    let mut pages = pin!(service.health.checker.pages(next, least).take(PAGES));
    let mut recoverable = false;
    while blobs.len() < MAX_LISTED
        && let Some(page) = pages.try_next().await?
    {
        recoverable |= page
            .files
            .iter()
            .any(|file| matches!(file.safety, Safety::Unavailable | Safety::Damaged));
        blobs.extend(page.files.into_iter().map(describe));
        next = page.next;
    }
    let absent = service
        .absent_members()
        .await?
        .iter()
        .map(ToString::to_string)
        .collect();
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(AtRiskPage {
        blobs,
        absent,
        recoverable,
        next: next.map(|blob| blob.to_string()),
    }))
}

/// Adds the last count to the metrics. Until there is one, they are absent.
pub(super) async fn register(registry: &mut Registry, service: &Service) -> Result<(), Error> {
    let (Some(report), _) = service.health.report(false).await? else {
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
        "The part of that size which is not yet stored as the setting `code` asks",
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
