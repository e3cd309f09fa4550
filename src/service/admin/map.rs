//! The network map: the members, the status that each one reports, and this node's recent gossip
//! exchanges.

use gossip_cdn_protocol::io::{self, Status};
use gossip_cdn_protocol::{WallTime, wire};
use gossip_cdn_runtime::peers::reports::TimedReport;
use gossip_cdn_schema::map::{Exchange, Map, MemberView, NodeView, Report};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use tokio::time::Instant;

use super::before;
use crate::{Error, Service};

impl Service {
    /// Returns the network map as this node sees it. If the other members' reports are old, asks
    /// for new ones first, which may take a second.
    pub async fn network_map(&self, ready: &Ready) -> Result<Map, Error> {
        let members = self.driver.members().await?;
        let mut reports = self.reports.survey(self.id(), &self.peers, &members).await;
        let status = self.driver.status().await?;
        let unready = self.obstacle(ready).await?.map(|(state, _)| state);
        let own_report = own_report(self, &status, unready);
        reports.insert(status.id, (own_report, Instant::now()));

        // An incompatible member is soon declared dead and no longer asked, so its report may be
        // from its previous release.
        for (id, &protocol) in &status.incompatible {
            let (report, _) = reports
                .entry(*id)
                .or_insert_with(|| (Report::default(), Instant::now()));
            if report.protocol != Some(protocol) {
                report.protocol = Some(protocol);
                report.version = None;
            }
        }

        let now = self.now();
        let nodes = members
            .iter()
            .map(|member| node_view(member, reports.get(&member.member.id), now))
            .collect();
        let exchanges = self
            .driver
            .exchanged()
            .into_iter()
            .map(|(from, to, at)| Exchange::new(from, to, before(now, at.elapsed())));
        Ok(Map {
            nodes,
            exchanges: exchanges.collect(),
        })
    }
}

/// Builds this node's entry of the map, with the fields that other members report about themselves.
fn own_report(service: &Service, status: &Status, unready: Option<Unreadiness>) -> Report {
    Report {
        name: Some(service.settings.name.clone()),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        protocol: Some(wire::VERSION),
        blobs: Some(service.store.usage().live_blobs),
        records: Some(status.root.count),
        block_bytes: Some(status.block_bytes),
        wanted: Some(status.wanted as u64),
        messages: Some(status.log.delivered),
        history: status.log.founding.map(|founding| founding.id),
        root: Some(status.root.to_string()),
        unready,
        unwritable: service.obstacle_to_uploads().map(|(state, _)| state),
        failed_disks: service.disks().failed(service.store.file_system().is_ok()),
        searching_disks: Some(service.store.is_searching_disks()),
        reported: None,
    }
}

/// Builds a member's entry of the map. `latest_report` has the last status that the member has
/// reported, and when it arrived.
fn node_view(
    view: &io::MemberView,
    latest_report: Option<&TimedReport>,
    now: WallTime,
) -> NodeView {
    let last_seen = view.last_heard.map(|ago| before(now, ago));
    let report = match latest_report {
        Some((report, received_at)) => Report {
            reported: Some(rfc3339(before(now, received_at.elapsed()))),
            ..report.clone()
        },
        None => Report::default(),
    };
    NodeView {
        member: MemberView::new(&view.member, last_seen),
        is_self: view.is_self,
        report,
    }
}
