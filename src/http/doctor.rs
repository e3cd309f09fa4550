//! Runs the checks of `doctor` on this node, for the console (proposal 0098).
//!
//! 1. The checks call the node's own API with the caller's key, so they reveal nothing that the
//!    caller could not read route by route.
//! 2. They connect to the local end of the caller's connection. No header has a say in where the
//!    key is sent.

use std::net::SocketAddr;

use actix_web::dev::Extensions;
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_client::{Client, NodeUrl};
use gossip_cdn_doctor::{Finding, Observer, diagnose};
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_server::request::authorization::credential;
use gossip_cdn_service::{Error, Service};
use serde::Serialize;
use utoipa::ToSchema;

use crate::auth::may::MayAdmin;
use crate::errors::HttpError;
use crate::uncached_json;

/// The address of this node at which a connection has arrived.
struct LocalAddress(SocketAddr);

/// What `doctor` finds at a node.
#[derive(Serialize, ToSchema)]
struct DoctorResponse {
    /// The findings, in the order in which the command prints them.
    checks: Vec<Finding>,
}

/// Notes at which address a new connection has arrived.
pub(crate) fn on_connect(connection: &Stream, data: &mut Extensions) {
    if let Ok(address) = connection.socket().local_addr() {
        data.insert(LocalAddress(address));
    }
}

/// Runs the checks of `gossip-cdn doctor` at this node.
///
/// It leaves out those that compare the command's machine with the node. It may take a minute.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The findings", body = DoctorResponse)),
)]
#[get("/-/doctor")]
pub(crate) async fn run_doctor(
    _may: MayAdmin,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let client = own_client(&request, &service)?;
    let checks = Box::pin(diagnose(&client, Observer::Node, &|_note| {})).await;
    Ok(uncached_json(DoctorResponse { checks }))
}

/// Returns a client of this node that has the key of `request`.
fn own_client(request: &HttpRequest, service: &Service) -> Result<Client, Error> {
    let Some(LocalAddress(local)) = request.conn_data() else {
        return Err(Error::internal("the connection has no local address"));
    };
    let address = SocketAddr::new(local.ip().to_canonical(), local.port());
    let node: NodeUrl = format!("http://{address}")
        .parse()
        .map_err(Error::internal)?;
    let client = Client::new(node);
    match credential(request.headers()) {
        // An open node ignores credentials, so they may be those of a proxy.
        Some(key) if service.settings.is_locked => {
            client.with_access_key(&key).map_err(Error::internal)
        }
        Some(_) | None => Ok(client),
    }
}
