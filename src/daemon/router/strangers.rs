//! Keeps public addresses away from an open node that lacks `--open`.
//!
//! This comes before sites, both APIs, the calls of other nodes and prepared responses, so no route
//! can forget it.

use std::net::IpAddr;

use actix_web::HttpRequest;
use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::web::Data;
use gossip_cdn_platform::url::BaseUrl;
use gossip_cdn_protocol::MemberState;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_runtime::gossip;
use gossip_cdn_server::guard::vicinity::Vicinity;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_store::Store;

/// Decides which requests come from strangers. A server without it in its data refuses nobody.
pub(crate) struct StrangerGuard {
    vicinity: Vicinity,
    driver: Handle,
}

impl StrangerGuard {
    pub(crate) fn new(store: Store, driver: Handle) -> Self {
        let own_driver = driver.clone();
        Self {
            vicinity: Vicinity::new(move || addresses_of_members(&store, &own_driver)),
            driver,
        }
    }

    /// Returns the address of the stranger who has sent `request`, if one has. A member that proves
    /// its key may call from any address.
    fn stranger_behind(&self, request: &HttpRequest) -> Option<IpAddr> {
        if let Some(key) = gossip::caller_of(request)
            && self
                .driver
                .access()
                .is_ok_and(|access| access.is_member(key))
        {
            return None;
        }
        self.vicinity.stranger_behind(request)
    }
}

/// Returns the IP addresses at which this node reaches the members.
fn addresses_of_members(store: &Store, driver: &Handle) -> Vec<IpAddr> {
    let by_name = driver.routes().address_book.addresses();
    let mut addresses = Vec::new();
    // While the store cannot be read, members still get in by their keys.
    for member in store.members().unwrap_or_default() {
        if member.state != MemberState::Forgotten
            && let Some(url) = BaseUrl::of(&member.address)
        {
            addresses.extend(url.ip());
            let resolved = by_name.get(&url.host_and_port()).into_iter().flatten();
            addresses.extend(resolved.map(|address| address.ip()));
        }
    }
    addresses
}

/// The middleware that refuses the requests of strangers.
pub(crate) async fn turn_away(
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    let guard = request.app_data::<Data<StrangerGuard>>();
    let Some(address) = guard.and_then(|guard| guard.stranger_behind(request.request())) else {
        return next.call(request).await;
    };
    let detail = format!(
        "This node has no keys, so it does not serve the public address {address}. Its operator \
         can lock it, or start it with --open."
    );
    let problem = Problem::new(StatusCode::FORBIDDEN, "public-address", detail);
    Ok(request.error_response(problem))
}
