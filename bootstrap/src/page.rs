//! Renders the bootstrap node's web page: a table of members that works without JavaScript. With
//! JavaScript, a live map of the network replaces the table.
//!
//! 1. Everything that members report about themselves is escaped. Only addresses become links, and
//!    they are validated as base URLs.
//! 2. The browser runs only the scripts that are embedded in the binary
//!    ([`gossip_cdn_server::page`]).
//! 3. The table shows at most `MAX_ROWS` members, so the size of the page is bounded however large
//!    the network is.

use actix_web::HttpResponse;
use gossip_cdn_schema::map::{Map, NodeView};
use gossip_cdn_server::assets::Assets;
use gossip_cdn_server::page::{Page, Text};

/// Most members in the table.
const MAX_ROWS: usize = 256;

/// The files of the page.
pub const ASSETS: Assets = Assets(gossip_cdn_server::assets!("../../web":
    "page.css" "icon.svg" "bootstrap.js" "api.js" "dom.js" "format.js" "live.js" "notices.js"
    "texts.js" "network/map.js" "network/marks.js" "network/members.js"));

const FOOTER: &str = "<a href=\"/-/network\">Network</a><a href=\"/-/members\">Members</a><a \
                    href=\"/metrics\">Metrics</a><a href=\"/openapi.json\">API</a>";

/// Responds with the page that shows `map`.
pub fn respond(cluster: &str, map: &Map) -> HttpResponse {
    let subtitle = format!("{cluster} · bootstrap node");
    let body = content(&map.nodes);
    Page {
        title: "Network · Gossip CDN",
        label: &subtitle,
        script: Some("bootstrap.js"),
        body: &body,
        foot: FOOTER,
        picture: None,
    }
    .respond(ASSETS, HttpResponse::Ok())
}

/// Renders the body of the page: the number of members in each state, and the table of members.
fn content(nodes: &[NodeView]) -> String {
    let counts = ["alive", "dead", "left"]
        .map(|state| state_count(nodes, state))
        .concat();
    let members = if nodes.is_empty() {
        "<p>No node has joined yet. Start one with <code>gossip-cdn node</code> and the address of \
         this page as <code>--bootstrap</code>.</p>\n"
            .to_owned()
    } else {
        table(nodes)
    };
    format!(
        "<h1>Network</h1><p class=\"lead\">The network as its bootstrap node sees it.</p>\n<dl \
         class=\"figures\">\n{counts}</dl>\n{members}"
    )
}

/// Renders the number of members that are in `state`.
fn state_count(nodes: &[NodeView], state: &str) -> String {
    let count = nodes
        .iter()
        .filter(|node| node.member.state.name() == state)
        .count();
    format!("<div><dt>{state}</dt><dd>{count}</dd></div>\n")
}

/// Renders the table of the first [`MAX_ROWS`] members, and a note about any others.
fn table(nodes: &[NodeView]) -> String {
    let rows: String = nodes.iter().take(MAX_ROWS).map(row).collect();
    let omitted = nodes.len().saturating_sub(MAX_ROWS);
    let note = if omitted > 0 {
        format!("<p>And {omitted} more: see <a href=\"/-/network\">network</a>.</p>\n")
    } else {
        String::new()
    };
    format!(
        "<div class=\"card scroll\" tabindex=\"0\" role=\"group\" aria-label=\"Members\">\n\
         <table>\n\
         <caption>Members</caption>\n\
         <thead><tr>\
         <th scope=\"col\">State</th>\
         <th scope=\"col\">Address</th>\
         <th scope=\"col\">Version</th>\
         <th scope=\"col\" class=\"number\">Blobs</th>\
         <th scope=\"col\" class=\"number\">Bytes</th>\
         <th scope=\"col\" class=\"number\">Incarnation</th>\
         <th scope=\"col\">Last seen</th>\
         <th scope=\"col\">Id</th>\
         </tr></thead>\n\
         <tbody>\n{rows}</tbody>\n\
         </table>\n\
         </div>\n\
         {note}"
    )
}

/// Renders one member as a row of the table.
fn row(node: &NodeView) -> String {
    let member = &node.member;
    format!(
        "<tr>\
         <td><span class=\"state {state}\">{state}</span></td>\
         <td><a href=\"{address}\" rel=\"noreferrer\">{address}</a></td>\
         <td>{version}</td>\
         <td class=\"number\">{blobs}</td>\
         <td class=\"number\">{bytes}</td>\
         <td class=\"number\">{incarnation}</td>\
         <td>{last_seen}</td>\
         <td><code>{id}</code></td>\
         </tr>\n",
        state = member.state.name(),
        address = Text(&member.address),
        version = Text(node.report.version.as_deref().unwrap_or("–")),
        blobs = number_or_dash(node.report.blobs),
        bytes = number_or_dash(node.report.block_bytes),
        incarnation = member.incarnation,
        last_seen = member.last_seen.as_deref().unwrap_or("never"),
        id = member.id,
    )
}

/// Formats a number, or a dash if the member did not report it.
fn number_or_dash(number: Option<u64>) -> String {
    match number {
        Some(number) => number.to_string(),
        None => "–".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::map::{MemberView, Report};
    use gossip_cdn_schema::members::MemberStatus;

    use super::*;

    fn node(number: usize, address: &str) -> NodeView {
        let member = MemberView {
            id: format!("n{number}"),
            address: address.to_owned(),
            relays: vec![],
            state: MemberStatus::Alive,
            incarnation: 1,
            last_seen: Some("now".to_owned()),
        };
        NodeView {
            member,
            is_self: false,
            report: Report::default(),
        }
    }

    fn content(nodes: Vec<NodeView>) -> String {
        super::content(&nodes)
    }

    #[test]
    fn what_strangers_say_is_text() {
        let page = content(vec![node(1, "\"><script>alert(1)</script>")]);
        assert!(
            !page.contains("<script") && page.contains("&quot;&gt;&lt;script&gt;"),
            "{page}"
        );
    }

    #[test]
    fn a_page_is_bounded_however_large_the_network() {
        let page = content(
            (0..10_000)
                .map(|number| node(number, "http://127.0.0.1:7701"))
                .collect(),
        );
        assert!(page.len() < 100_000, "{}", page.len());
        assert!(page.contains("And 9744 more"));
    }
}
