//! Answers the paths of MinIO that scripts and health checks use. In a bucket named `minio`, they
//! hide the keys that have the same paths.

use actix_web::http::StatusCode;
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;
use serde_json::json;

use super::marks::bucket_in_host;

/// A request for something that MinIO has besides S3.
#[derive(Debug, Clone, Copy)]
pub enum MinioRequest {
    /// Like `/healthz`. Compose files start their applications after this check, so it waits for
    /// the setup file.
    Live,
    /// Like `/readyz`.
    Ready,
    /// Like `/readyz?strong`.
    Cluster,
    /// Something that a node does not offer. The message says what to use instead.
    Refused(&'static str),
}

impl MinioRequest {
    /// Recognises a request for one of the paths of MinIO. Returns `None` for any other request.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        let path = request.path().strip_prefix("/minio/")?;
        if bucket_in_host(request).is_some() {
            return None;
        }

        let check = match path {
            "health/live" => Self::Live,
            "health/ready" => Self::Ready,
            "health/cluster" | "health/cluster/read"
                if request.query_string().contains("maintenance=true") =>
            {
                Self::Refused("Run `gossip-cdn doctor` to learn whether a node may be stopped.")
            }
            "health/cluster" | "health/cluster/read" => Self::Cluster,
            _ if path.starts_with("admin/v3/") || path.starts_with("admin/v4/") => {
                return Some(Self::Refused(
                    "This is Gossip CDN, which does not have MinIO's admin API. Use `gossip-cdn \
                     apply`, `key`, `bucket` and `status`.",
                ));
            }
            _ => return None,
        };
        if !request.method().is_safe() {
            return Some(Self::Refused("This path is reserved for health checks."));
        }
        Some(check)
    }

    /// Returns the response: 200 if the checked condition holds, 503 if not, and 501 for a refused
    /// request. It needs no key, and reveals no secret.
    pub async fn answer(self, request: &HttpRequest) -> HttpResponse {
        let (Some(service), Some(ready)) = (
            request.app_data::<Data<Service>>(),
            request.app_data::<Data<Ready>>(),
        ) else {
            return HttpResponse::InternalServerError().finish();
        };

        let is_ready = match self {
            // The node counts as live once it has applied its setup file.
            Self::Live => service.settings.unapplied.check().is_ok(),
            Self::Ready => matches!(service.obstacle(ready).await, Ok(None)),
            Self::Cluster => matches!(service.obstacle_to_strong_buckets(ready).await, Ok(None)),
            Self::Refused(message) => {
                return HttpResponse::NotImplemented()
                    .json(json!({ "Code": "NotImplemented", "Message": message }));
            }
        };
        // A graceful shutdown waits for the load balancers that have seen this node ready.
        if is_ready && let Some(client) = request.peer_addr() {
            service.shutdown.on_ready(client.ip());
        }

        let status = if is_ready {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        HttpResponse::build(status)
            .insert_header(("cache-control", "no-store"))
            .finish()
    }
}
