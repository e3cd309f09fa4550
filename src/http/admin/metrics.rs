//! Prometheus metrics.
//!
//! Requests are counted as they happen. The values of the core and the store are read at each scrape.

use std::sync::atomic::{AtomicU64, Ordering};

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::Store as _;
use gossip_cdn_protocol::io::Status;
use gossip_cdn_protocol::model::layout::PlacementStatus;
use gossip_cdn_server::exposition;
use gossip_cdn_service::Service;
use gossip_cdn_service::blobs::Counts;
use gossip_cdn_store::{DamageCounts, Usage};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use crate::State;
use crate::admin::status;
use crate::errors::HttpError;

/// Shows metrics in the text format of Prometheus, or of OpenMetrics if the client asks for it.
#[utoipa::path(tag = "service", responses((status = 200, description = "Metrics", content((String = "text/plain"), (String = "application/openmetrics-text")))))]
#[get("/metrics")]
pub(crate) async fn metrics(request: HttpRequest, service: Data<Service>, state: Data<State>) -> Result<HttpResponse, HttpError> {
    let status = service.driver.status().await?;
    let mut registry = Registry::with_prefix("gossip_cdn");
    clients(&mut registry, &service, &state);
    let placement = service.driver.placement().await?;
    gauges(&mut registry, &service, &state, &status, &placement, &service.store.usage());
    counters(&mut registry, &service, &status);
    misbehaviour(&mut registry, &state, &status);
    exposition::respond(&request, &registry).map_err(HttpError)
}

/// The traffic between clients and this node.
fn clients(registry: &mut Registry, service: &Service, state: &State) {
    let Counts { uploads, uploaded_bytes, downloads, downloads_missed, downloaded_bytes } = &*service.blobs.counts;
    registry.register("uploads", "Uploads by clients", uploads.clone());
    registry.register_with_unit("uploaded", "Bytes of payloads uploaded by clients", Unit::Bytes, uploaded_bytes.clone());
    registry.register("bodies_stalled", "Uploads and messages aborted because they arrived too slowly", state.bodies_stalled.clone());
    registry.register("downloads", "Payloads, whole or in part, sent to clients", downloads.clone());
    registry.register("downloads_missed", "Downloads that were cache misses", downloads_missed.clone());
    registry.register_with_unit("downloaded", "Bytes of payloads sent to clients", Unit::Bytes, downloaded_bytes.clone());
}

fn gauges(registry: &mut Registry, service: &Service, state: &State, status: &Status, placement: &PlacementStatus, usage: &Usage) {
    let scrub = state.scrub.state();
    let shown = [
        ("blobs", "Live blobs", usage.live_blobs),
        ("tombstones", "Deleted blobs", usage.tombstones),
        ("blobs_in_conflict", "Blobs with concurrent versions", usage.conflicts),
        ("payloads", "Payloads stored at this node", usage.payloads),
        ("payload_bytes", "Bytes of the payloads stored at this node", usage.payload_bytes),
        ("cache_bytes", "Bytes of cached payloads, which may be evicted", usage.cached_bytes),
        ("space_bytes", "Capacity of this node for payloads, in bytes", service.store.space().given),
        ("object_store_unsent_bytes", "Bytes waiting to be uploaded to the object store", usage.remote.unwrap_or_default().unsent_bytes),
        ("object_store_failing", "Whether requests to the object store fail", service.store.remote_error().is_some().into()),
        ("payloads_short", "Under-replicated payloads that this node keeps or should keep", placement.short as u64),
        ("payloads_open", "Payloads waiting to be fetched, moved to another node, or have their copies recounted", placement.open as u64),
        ("payloads_damaged", "Payloads that are missing because their copy here was damaged", usage.damaged),
        ("scrub_running", "Whether a scrub is under way", u64::from(scrub.running)),
        ("scrub_payloads", "Payloads checked by the current or last scrub", scrub.payloads),
        ("scrub_bytes", "Bytes checked by the current or last scrub", scrub.bytes),
        ("scrub_bad", "Damaged payloads found by the current or last scrub", scrub.bad),
        ("scrub_records_bad", "Damaged records found by the last scrub", scrub.records_bad),
        (
            "scrub_finished_seconds",
            "When the last scrub ended, in seconds since 1970; 0 before the first",
            scrub.finished.unwrap_or_default() / 1000,
        ),
        ("payloads_wanted", "Payloads that this node needs and does not have yet", status.wanted as u64),
        ("members_live", "Live members that have responded to this node, plus the node itself", status.live_members as u64),
        ("local_health", "Lifeguard multiplier of the probe timeouts: 1 when healthy, 8 when overloaded", u64::from(status.local_health)),
        ("uploads_running", "Uploads in progress", service.blobs.uploads_running() as u64),
        ("incarnation", "Incarnation number of this node in the membership protocol", status.incarnation),
        ("store_ailing", "1 while the store cannot be written", u64::from(service.store.degraded().is_some())),
        ("uptime_seconds", "Seconds since the start", state.started.elapsed().as_secs()),
    ];
    for (name, help, value) in shown {
        let gauge = Gauge::<u64, AtomicU64>::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
}

/// The counters of the core and the store.
fn counters(registry: &mut Registry, service: &Service, status: &Status) {
    let DamageCounts { payloads, replaced, records } = service.store.damage();
    let (faults, reopenings) = service.store.error_counts();
    let of_store = [
        ("commits", "Commits to the disk, each with an fsync", service.store.commits()),
        ("store_faults", "Times that the store failed because of the disk", faults),
        ("store_reopenings", "Times that the store was reopened after a failure", reopenings),
        ("payloads_found_damaged", "Copies of payloads found damaged", payloads),
        ("payloads_replaced", "Damaged copies of payloads replaced by good ones from other nodes", replaced),
        ("records_found_damaged", "Records found damaged at startup", records),
    ];
    let of_core = status::named(&status.counters).into_iter().map(|(name, value)| (name, "Protocol counter, also shown in /status", value));
    for (name, help, value) in of_store.into_iter().chain(of_core).chain(status::transfers(&service.store.traffic())) {
        let counter: Counter = Counter::default();
        counter.inner().store(value, Ordering::Relaxed);
        registry.register(name, help, counter);
    }
}

/// The misbehaviour of peers by kind; `/status` names the peers.
fn misbehaviour(registry: &mut Registry, state: &State, status: &Status) {
    let family = Family::<[(&'static str, &'static str); 1], Counter>::default();
    for (kind, count) in status::misbehaviour_by_kind(state, status) {
        family.get_or_create(&[("kind", kind)]).inc_by(count);
    }
    registry.register("misbehaviour", "Protocol violations by peers, by kind", family);
}
