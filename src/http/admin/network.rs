//! `GET /network`, which returns the data for the network map: the members, the status that each one reports, and this
//! node's recent gossip exchanges.

use actix_web::web::Data;
use actix_web::{HttpResponse, get};
use gossip_cdn_protocol::io::{self, Status};
use gossip_cdn_protocol::{WallTime, wire};
use gossip_cdn_runtime::peers::reports::Said;
use gossip_cdn_schema::map::{Exchange, Map, MemberView, NodeView, Report};
use gossip_cdn_schema::readiness::Unreadiness;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;
use tokio::time::Instant;

use crate::auth::may::MayRead;
use crate::errors::HttpError;
use crate::{NO_STORE, State};

/// Lists the members and the status that each one last reported.
///
/// This node requests `/status` from at most 32 live members every two seconds, starting with those it has not asked
/// for the longest time. The field `reported` shows when each member responded.
#[utoipa::path(tag = "node", responses((status = 200, description = "The members, and this node's gossip exchanges in the last minute", body = Map)))]
#[get("/network")]
pub(crate) async fn network(
    _may: MayRead,
    service: Data<Service>,
    ready: Data<Ready>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    let members = service.driver.members().await?;
    let mut said = state.reports.survey(service.store.identity().id, &service.peers, &members).await;
    let status = service.driver.status().await?;
    let unready = super::readiness::obstacle(&ready, &service, &state).await?.map(|(state, _)| state);
    said.insert(status.id, (own(&service, &status, unready), Instant::now()));
    // An incompatible member is soon declared dead and no longer asked, so its report may be from its previous release.
    for (id, &protocol) in &status.incompatible {
        let (report, _) = said.entry(*id).or_insert_with(|| (Report::default(), Instant::now()));
        if report.protocol.replace(protocol) != Some(protocol) {
            report.version = None;
        }
    }
    let now = (service.wall)();
    let nodes = members.iter().map(|member| shown(member, said.get(&member.member.id), now)).collect();
    let exchanges = service.driver.exchanged().into_iter().map(|(from, to, at)| Exchange::new(from, to, before(now, at.elapsed())));
    let map = Map { nodes, exchanges: exchanges.collect() };
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(map))
}

fn own(service: &Service, status: &Status, unready: Option<Unreadiness>) -> Report {
    Report {
        name: Some(service.settings.name.clone()),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        protocol: Some(wire::VERSION),
        blobs: Some(service.store.usage().live_blobs),
        records: Some(status.root.count),
        payload_bytes: Some(status.payload_bytes),
        wanted: Some(status.wanted as u64),
        messages: Some(status.history.delivered),
        history: status.history.founding.map(|founding| founding.id),
        root: Some(status.root.to_string()),
        unready,
        reported: None,
    }
}

fn shown(view: &io::MemberView, said: Option<&Said>, now: WallTime) -> NodeView {
    let member = MemberView::new(&view.member, view.last_heard.map(|ago| before(now, ago)));
    let report = said.map(|(report, at)| Report { reported: Some(rfc3339(before(now, at.elapsed()))), ..report.clone() });
    NodeView { member, is_self: view.is_self, report: report.unwrap_or_default() }
}

/// The time that lies `ago` before `now`.
fn before(now: WallTime, ago: std::time::Duration) -> WallTime {
    WallTime(now.0.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)))
}
