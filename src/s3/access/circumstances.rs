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

/// Returns the address and the transport of the client that has sent `request`: as a forwarding
/// node reports them, or else as this node sees them.
fn client(request: &Request) -> Circumstances {
    forwarded_client(request).unwrap_or_else(|| direct_client(request))
}

/// Returns the value of [`FORWARDED_CLIENT`] for a request that this node passes on.
pub(crate) fn describe_client(request: &Request) -> String {
    let Circumstances {
        address,
        is_secure,
        may_be_rebound,
        ..
    } = direct_client(request);
    format!("{address} {is_secure} {may_be_rebound}")
}

/// Returns the address and the transport of the connection on which `request` has arrived.
fn direct_client(request: &Request) -> Circumstances {
    let http = &request.http;
    let may_be_rebound = http.extensions().contains::<UndeclaredName>();
    Circumstances {
        may_be_rebound,
        ..Circumstances::new(sender_of(http).address, is_https(http))
    }
}

/// Parses the header that [`describe_client`] has written at a forwarding node. Returns `None` if
/// it is absent or malformed, or if the caller is not a trusted member.
fn forwarded_client(request: &Request) -> Option<Circumstances> {
    let caller = caller_of(&request.http)?;
    if !matches!(request.service.trusts(caller), Ok(Some(true))) {
        return None;
    }
    let mut words = request.header(FORWARDED_CLIENT)?.split(' ');
    let address = words.next()?.parse().ok()?;
    let is_secure = words.next()?.parse().ok()?;
    let may_be_rebound = words.next()?.parse().ok()?;
    Some(Circumstances {
        may_be_rebound,
        ..Circumstances::new(address, is_secure)
    })
}
