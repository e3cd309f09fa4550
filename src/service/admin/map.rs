//! The network map: the members, the status that each one reports, and this node's recent gossip
//! exchanges.

use gossip_cdn_protocol::io::{self, Status};
use gossip_cdn_protocol::{WallTime, wire};
use gossip_cdn_runtime::peers::reports::Said;
use gossip_cdn_schema::map::{Exchange, Map, MemberView, NodeView, Report};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use tokio::time::Instant;

use super::before;
use crate::{Error, Service};

impl Service {
    /// The map as this node sees it. First asks other members for their status if a round is due,
    /// which may take a second.
    pub async fn network_map(&self, ready: &Ready) -> Result<Map, Error> {
        let members = self.driver.members().await?;
        let mut said = self.reports.survey(self.id(), &self.peers, &members).await;
        let status = self.driver.status().await?;
        let unready = self.obstacle(ready).await?.map(|(state, _)| state);
        said.insert(
            status.id,
            (own_report(self, &status, unready), Instant::now()),
        );
        // An incompatible member is soon declared dead and no longer asked, so its report may be
        // from its previous release.
        for (id, &protocol) in &status.incompatible {
            let (report, _) = said
                .entry(*id)
                .or_insert_with(|| (Report::default(), Instant::now()));
            if report.protocol.replace(protocol) != Some(protocol) {
                report.version = None;
            }
        }
        let now = self.now();
        let nodes = members
            .iter()
            .map(|member| node_view(member, said.get(&member.member.id), now))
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
        reported: None,
    }
}

fn node_view(view: &io::MemberView, said: Option<&Said>, now: WallTime) -> NodeView {
    let member = MemberView::new(&view.member, view.last_heard.map(|ago| before(now, ago)));
    let report = said.map(|(report, at)| Report {
        reported: Some(rfc3339(before(now, at.elapsed()))),
        ..report.clone()
    });
    NodeView {
        member,
        is_self: view.is_self,
        report: report.unwrap_or_default(),
    }
}
