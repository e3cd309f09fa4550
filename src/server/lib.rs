//! HTTP server infrastructure shared by the node and the bootstrap node: listening, TLS, request
//! bodies, error responses, logging and shutdown.
//!
//! - [`problem`] – every error as `application/problem+json`
//! - [`request`] – request ids, the access log, the audit log, request metrics, `HEAD` for routes
//!   that define only `GET`
//! - [`preconditions`] – `If-Match` and the like, from the headers of a request
//! - [`guard`] – checks of the `Host` and `Origin` headers
//! - [`endpoints`] – `/healthz`, `/readyz`, `/openapi.json`
//! - [`page`], [`mod@assets`] – the HTML layout and Content Security Policy of the web pages; their
//!   static files
//! - [`events`] – live changes, as server-sent events
//! - [`exposition`] – metrics, in the text format that the client asks for
//! - [`serve`] – the listener and the HTTP server
//! - [`certificate`] – the certificate for browsers
//! - [`pool`] – fair sharing of limited resources among clients
//! - [`write_queue`] – admits uploads at the pace at which the node completes them
//! - [`passwords`], [`limiter`] – the passwords of visitors; the rate of an address
//! - [`tasks`] – work that must finish even if the client disconnects
//! - [`body`], [`timeout`] – request bodies, and how long to wait for a slow client
//! - [`transport`] – a client's address behind proxies, and whether its request was encrypted
//! - [`exposure`] – whether shared caches and other origins may see a response
//! - [`content_policy`] – what a browser may do with a stored file
//! - [`logging`], [`signals`] – the log on stderr; SIGINT, SIGTERM and SIGHUP
//!
//! # How an application is put together
//!
//! The last `wrap` is the outermost middleware. The one that renders errors must see all of them,
//! so it is added last:
//!
//! ```
//! use actix_web::{App, middleware::from_fn, web};
//! use gossip_cdn_server::{guard, problem, request};
//!
//! let app = App::new()
//!     .app_data(web::Data::new(guard::Guards::default()))
//!     .configure(problem::configure)
//!     .default_service(web::to(problem::not_found))
//!     .wrap(from_fn(request::head_as_get))
//!     .wrap(from_fn(guard::keep_out))
//!     .wrap(from_fn(request::observe));
//! # drop(app);
//! ```
//!
//! This crate contains no code that is specific to blobs, buckets or messages.

pub mod assets;
pub mod body;
pub mod certificate;
pub mod content_policy;
pub mod endpoints;
pub mod events;
pub mod exposition;
pub mod exposure;
pub mod guard;
pub mod limiter;
pub mod logging;
pub mod page;
pub mod passwords;
pub mod pool;
pub mod preconditions;
pub mod problem;
pub mod request;
pub mod serve;
pub mod signals;
pub mod tasks;
pub mod timeout;
pub mod transport;
pub mod write_queue;
