//! Describes an S3 request for the conditions of policies.

use std::net::IpAddr;

use actix_web::HttpMessage as _;
use gossip_cdn_protocol::model::grant::policy::Circumstances;
use gossip_cdn_runtime::gossip::caller_of;
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_server::guard::UndeclaredName;
use gossip_cdn_server::request::sender_of;
use gossip_cdn_server::transport::is_https;

use crate::request::Request;

/// The header in which a node that forwards a request says where that came from.
pub(crate) const FORWARDED_CLIENT: &str = "gossip-cdn-client";

/// Returns what a policy can test of `request`.
pub(super) fn of(request: &Request) -> Circumstances {
    let owned = |value: Option<&str>| value.map(str::to_owned);
    let referer = request.http.headers().get("referer");
    let own_acl = request.header(OWN_ACL).filter(|acl| !acl.is_empty());
    Circumstances {
        referer: referer.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
        delimiter: owned(request.parameter("delimiter")),
        max_keys: owned(request.parameter("max-keys")),
        acl: owned(own_acl.or(request.header_or_query("x-amz-acl"))),
        encryption: owned(request.header_or_query("x-amz-server-side-encryption")),
        continues_upload: request.parameter("uploadId").is_some(),
        ..client(request)
    }
}

/// Returns the address of the client, also if another node has forwarded its request.
pub(crate) fn client_address(request: &Request) -> IpAddr {
    client(request).address
}

/// Returns what is known about the connection of the client that has sent `request`.
fn client(request: &Request) -> Circumstances {
    forwarded_client(request).unwrap_or_else(|| own_client(request))
}

/// Returns the value of [`FORWARDED_CLIENT`] for a request that this node passes on.
pub(crate) fn describe_client(request: &Request) -> String {
    let Circumstances {
        address,
        is_secure,
        may_be_rebound,
        ..
    } = own_client(request);
    format!("{address} {is_secure} {may_be_rebound}")
}

/// Returns what this node knows about the connection of its client.
fn own_client(request: &Request) -> Circumstances {
    let http = &request.http;
    let may_be_rebound = http.extensions().contains::<UndeclaredName>();
    Circumstances {
        may_be_rebound,
        ..Circumstances::new(sender_of(http).address, is_https(http))
    }
}

/// Returns the client of the node that has forwarded `request`, if that is a trusted member.
fn forwarded_client(request: &Request) -> Option<Circumstances> {
    let caller = caller_of(&request.http)?;
    if !matches!(request.service.trusts(caller), Ok(Some(true))) {
        return None;
    }
    let mut words = request.header(FORWARDED_CLIENT)?.split(' ');
    let mut client = Circumstances::new(words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    client.may_be_rebound = words.next()?.parse().ok()?;
    Some(client)
}
