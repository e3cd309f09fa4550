//! Determines a client's address when its requests come through reverse proxies.
//!
//! Each proxy appends the address of its own client to `X-Forwarded-For` or `Forwarded` (RFC 7239).
//! Only the entries that trusted proxies have added are reliable. So the client is the rightmost
//! hop that is not a trusted proxy.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::RequestHead;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_platform::address::is_private;
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How many forwarded requests make an address count as a proxy; a guess.
const REQUESTS_OF_PROXY: u32 = 10;
/// How long such an address is remembered after its last forwarded request.
const PROXY_MEMORY: Duration = Duration::from_hours(1);
/// The most such addresses that are remembered.
const MAX_UNTRUSTED: usize = 16;

/// A range of addresses, written as `ADDRESS` or `ADDRESS/BITS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressRange(IpNet);

impl FromStr for AddressRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str =
            "expected an IP address such as 127.0.0.1, or a range such as 10.0.0.0/8";
        // The parser of `IpNet` would refuse `10.0.0.0/008`, and take `::ffff:10.0.0.0/8` for a
        // range of IPv6. In stored sites and in signed URLs, both mean `10.0.0.0/8`.
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address = address
            .parse::<IpAddr>()
            .map_err(|_| EXPECTED)?
            .to_canonical();
        let Some(bits) = bits else {
            return Ok(Self(address.into()));
        };
        let bits = bits.parse().map_err(|_| EXPECTED)?;
        IpNet::new(address, bits).map(Self).map_err(|_| EXPECTED)
    }
}

impl AddressRange {
    /// Returns whether `address`, which must be in its canonical form, is in the range.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }
}

/// The proxies whose headers name the client. A server without this in its application data trusts
/// none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedProxies(pub Vec<AddressRange>);

impl TrustedProxies {
    /// Returns the address of the client that sent a request. That is the peer of the connection,
    /// unless the peer is a trusted proxy and names its client.
    pub(crate) fn client_of(&self, request: &RequestHead) -> IpAddr {
        let peer = match request.peer_addr {
            Some(peer) => peer.ip().to_canonical(),
            None => Ipv4Addr::UNSPECIFIED.into(),
        };
        if !self.trusts(peer) {
            return peer;
        }

        let headers = &request.headers;
        let x_forwarded_for = hops(headers, header::X_FORWARDED_FOR.as_str()).map(parse_hop);
        let forwarded = hops(headers, header::FORWARDED.as_str()).map(forwarded_for);
        match (
            self.find_client(x_forwarded_for),
            self.find_client(forwarded),
        ) {
            // Most proxies write one of the two headers and pass the other one on unchanged. If
            // they disagree, the client may have forged either, so neither is believed.
            (Some(one), Some(other)) if one != other => peer,
            (Some(client), _) | (None, Some(client)) => client,
            (None, None) => peer,
        }
    }

    /// Returns the address at which a request has begun, for a right that depends on that address
    /// alone. Returns `None` if the apparent client may only have passed the request on: if it is a
    /// trusted proxy, or if a forwarding header has an unreadable hop or another untrusted address.
    pub fn first_sender_of(&self, request: &RequestHead) -> Option<IpAddr> {
        let client = self.client_of(request);
        if self.trusts(client) {
            return None;
        }
        for hop in named_addresses(&request.headers) {
            let address = hop?;
            if address != client && !self.trusts(address) {
                return None;
            }
        }
        Some(client)
    }

    /// Returns each address at which a request may have begun: its apparent client, and those that
    /// any forwarding header names, except trusted proxies. A forged header can only add to them.
    pub(crate) fn possible_senders_of(
        &self,
        request: &RequestHead,
    ) -> impl Iterator<Item = IpAddr> {
        let named = named_addresses(&request.headers).flatten();
        let untrusted = named.filter(|address| !self.trusts(*address));
        std::iter::once(self.client_of(request)).chain(untrusted)
    }

    /// Finds the client in a chain of proxies. `hops` begins with the address nearest to this node,
    /// and the first one that is not a trusted proxy is the client. If the chain ends before that,
    /// or has an unreadable hop (`None`), returns the last readable one.
    fn find_client(&self, hops: impl Iterator<Item = Option<IpAddr>>) -> Option<IpAddr> {
        let mut client = None;
        for hop in hops {
            let Some(address) = hop else {
                break;
            };
            client = Some(address);
            if !self.trusts(address) {
                break;
            }
        }
        client
    }

    fn trusts(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }
}

/// The addresses that forward requests although they are not [`TrustedProxies`], so that `doctor`
/// can name them. Clones share the list.
///
/// Only loopback and private addresses count. Anybody can send such a header, and a stranger must
/// not be able to make `doctor` advise trust in a public address.
#[derive(Debug, Clone, Default)]
pub struct UntrustedProxies(Arc<Mutex<BTreeMap<IpAddr, Forwarded>>>);

/// The forwarded requests of one address.
#[derive(Debug)]
struct Forwarded {
    requests: u32,
    last: Instant,
}

impl UntrustedProxies {
    /// Counts a request that seems to come from a reverse proxy which is missing from `trusted`: it
    /// has a forwarding header, and its peer is on this machine or in a private network.
    pub(crate) fn observe(&self, request: &RequestHead, trusted: &TrustedProxies) {
        let headers = &request.headers;
        if !headers.contains_key(header::X_FORWARDED_FOR)
            && !headers.contains_key(header::FORWARDED)
        {
            return;
        }
        let Some(peer) = request.peer_addr.map(|peer| peer.ip().to_canonical()) else {
            return;
        };
        // Anybody on the internet can send such a header, so it means nothing from a public
        // address.
        let is_public = !peer.is_loopback() && !is_private(peer);
        if is_public || trusted.trusts(peer) {
            return;
        }

        let now = Instant::now();
        let mut proxies = self.0.lock();
        proxies.retain(|_, forwarded| now - forwarded.last < PROXY_MEMORY);
        if let Some(forwarded) = proxies.get_mut(&peer) {
            forwarded.requests = forwarded.requests.saturating_add(1);
            forwarded.last = now;
        } else if proxies.len() < MAX_UNTRUSTED {
            let first = Forwarded {
                requests: 1,
                last: now,
            };
            proxies.insert(peer, first);
        }
    }

    /// Returns the addresses from which forwarded requests keep arriving.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for (address, forwarded) in self.0.lock().iter() {
            if forwarded.requests >= REQUESTS_OF_PROXY && forwarded.last.elapsed() < PROXY_MEMORY {
                addresses.push(address.to_string());
            }
        }
        addresses
    }
}

/// Returns the addresses in all forwarding headers, and `None` for each unreadable hop.
fn named_addresses(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    hops(headers, header::X_FORWARDED_FOR.as_str())
        .chain(hops(headers, "x-real-ip"))
        .map(parse_hop)
        .chain(hops(headers, header::FORWARDED.as_str()).map(forwarded_for))
}

/// Returns the comma-separated entries of the header `name` from right to left, so the nearest
/// proxy's entry comes first. An entry that is not UTF-8 is returned as empty.
fn hops<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let entries = headers
        .get_all(name)
        .rev()
        .flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    entries.map(|entry| str::from_utf8(entry).unwrap_or_default())
}

/// Returns the scheme that `client` has used, according to `X-Forwarded-Proto`, or else to the
/// client's element of `Forwarded`.
pub(crate) fn scheme_of(headers: &HeaderMap, client: IpAddr) -> Option<&str> {
    if let Some(scheme) = headers.get(header::X_FORWARDED_PROTO) {
        return Some(scheme.to_str().unwrap_or_default());
    }
    let mut elements = hops(headers, header::FORWARDED.as_str());
    let element = elements.find(|element| forwarded_for(element) == Some(client))?;
    Some(parameter(element, "proto")?.trim_matches('"'))
}

/// Returns the address in the parameter `for` of an element of `Forwarded`.
fn forwarded_for(element: &str) -> Option<IpAddr> {
    parse_hop(parameter(element, "for")?)
}

/// Returns the value of the parameter `name` in an element of `Forwarded`, such as
/// `for=192.0.2.1;proto=https`.
fn parameter<'a>(element: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = element
        .split(';')
        .filter_map(|pair| pair.trim().split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value)
}

/// Parses an address that may have quotation marks, brackets or a port.
fn parse_hop(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let address = match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address,
        Err(_) => text.parse::<SocketAddr>().ok()?.ip(),
    };
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    fn client(peer: &str, headers: &[(&str, &str)]) -> String {
        let proxies = TrustedProxies(vec![
            "127.0.0.1".parse().unwrap(),
            "10.0.0.0/8".parse().unwrap(),
        ]);
        let request = TestRequest::get().peer_addr(SocketAddr::new(peer.parse().unwrap(), 1));
        let request = headers
            .iter()
            .fold(request, |request, header| request.append_header(*header));
        proxies
            .client_of(request.to_http_request().head())
            .to_string()
    }

    #[test]
    fn the_scheme_is_that_of_the_hop_which_names_the_client() {
        for (header, expected) in [
            (("x-forwarded-proto", "https"), Some("https")),
            (
                (
                    "forwarded",
                    "for=192.0.2.1;Proto=\"https\", for=10.0.0.1;proto=http",
                ),
                Some("https"),
            ),
            (
                (
                    "forwarded",
                    "for=192.0.2.1;proto=https, for=192.0.2.1;proto=http",
                ),
                Some("http"),
            ),
            (
                ("forwarded", "for=192.0.2.2;proto=https, for=192.0.2.1"),
                None,
            ),
        ] {
            let request = TestRequest::get().insert_header(header).to_http_request();
            assert_eq!(
                scheme_of(request.headers(), [192, 0, 2, 1].into()),
                expected,
                "{header:?}"
            );
        }
    }

    #[test]
    fn the_client_is_the_rightmost_hop_that_is_not_a_trusted_proxy() {
        for (headers, expected) in [
            (&[][..], "127.0.0.1"),
            (
                &[("x-forwarded-for", "192.0.2.1, 192.0.2.2, 10.1.2.3")],
                "192.0.2.2",
            ),
            (
                &[
                    ("x-forwarded-for", "192.0.2.1"),
                    ("x-forwarded-for", "192.0.2.2:4711"),
                ],
                "192.0.2.2",
            ),
            (
                &[("x-forwarded-for", "192.0.2.1, unknown, 10.1.2.3")],
                "10.1.2.3",
            ),
            (
                &[(
                    "forwarded",
                    "for=192.0.2.1, proto=https;For=\"[2001:db8::1]:4711\"",
                )],
                "2001:db8::1",
            ),
            (
                &[
                    ("forwarded", "for=192.0.2.1"),
                    ("x-forwarded-for", "192.0.2.1"),
                ],
                "192.0.2.1",
            ),
            (
                &[
                    ("forwarded", "for=192.0.2.1"),
                    ("x-forwarded-for", "192.0.2.2"),
                ],
                "127.0.0.1",
            ),
        ] {
            assert_eq!(client("::ffff:127.0.0.1", headers), expected, "{headers:?}");
            assert_eq!(client("11.0.0.1", headers), "11.0.0.1", "{headers:?}");
        }
    }

    #[test]
    fn a_proxy_is_never_the_first_sender_whether_or_not_it_is_trusted() {
        let proxies = TrustedProxies(vec!["10.0.0.1".parse().unwrap()]);
        for (peer, header, is_first) in [
            ("192.0.2.1", ("accept", "*/*"), true),
            ("10.0.0.1", ("x-forwarded-for", "192.0.2.1"), true),
            ("10.0.0.1", ("accept", "*/*"), false),
            ("10.0.0.1", ("x-forwarded-for", "10.0.0.1"), false),
            (
                "10.0.0.1",
                ("forwarded", "for=192.0.2.9, for=192.0.2.1"),
                false,
            ),
            ("192.0.2.1", ("x-forwarded-for", "192.0.2.9"), false),
            ("192.0.2.1", ("x-real-ip", "192.0.2.9"), false),
            ("192.0.2.1", ("forwarded", "for=unknown"), false),
        ] {
            let request = TestRequest::get()
                .peer_addr(SocketAddr::new(peer.parse().unwrap(), 1))
                .insert_header(header)
                .to_http_request();
            assert_eq!(
                proxies.first_sender_of(request.head()),
                is_first.then_some([192, 0, 2, 1].into()),
                "{peer} {header:?}"
            );
        }
    }

    #[test]
    fn a_range_needs_an_address_and_a_possible_length() {
        for text in [
            "",
            "proxy",
            "10.0.0.0/33",
            "10.0.0.0/",
            "::1/129",
            "010.0.0.0/8",
            "::ffff:10.0.0.0/104",
        ] {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn every_spelling_of_a_range_keeps_its_meaning() {
        for (text, inside, outside) in [
            ("10.1.2.3/8", "10.0.0.0", "11.0.0.0"),
            ("10.0.0.0/008", "10.255.255.255", "9.255.255.255"),
            ("::ffff:10.0.0.0/8", "10.1.2.3", "::1"),
            ("::ffff:10.0.0.1", "10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("::/0", "2001:db8::1", "10.0.0.1"),
        ] {
            let range: AddressRange = text.parse().unwrap();
            assert!(range.contains(inside.parse().unwrap()), "{text}");
            assert!(!range.contains(outside.parse().unwrap()), "{text}");
        }
    }
}
