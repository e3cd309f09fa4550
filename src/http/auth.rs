//! What clients may do at this node. [`gossip_cdn_runtime::gossip`] says which nodes may call it.
//!
//! 1. In an open network everybody reads. Everybody does the rest too, unless the node has a write token or a key pair.
//! 2. In a closed network, the link of a blob opens it. At a private node only a shared link does.
//! 3. Everything else there needs a right. The write token has all rights; a token or a key pair has those of its grant.
//! 4. If the node has neither, a client on its machine that shows nothing may read, write and delete.
//!    The admin right always needs a credential, such as the admin token in the data folder.
//! 5. Members read the status, and nothing else that needs a right.
//! 6. A node with its owner's key takes the admin right only from tokens that it signed itself. Otherwise every other
//!    node of that owner could issue itself a token and fetch the key.
//! 7. An object has the rights of its bucket ([`objects`]).
//!
//! [`admit`] runs before every route and decides about reading. A route that changes something extracts [`MayWrite`],
//! [`MayDelete`] or [`MayAdmin`] first, so that it reads no byte of a body without the right.

mod allowance;
mod credentials;
mod objects;
mod reach;
mod signer;
mod watched;
mod way;

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::http::Method;
use actix_web::http::header;
use actix_web::web::Data;
use actix_web::{FromRequest, HttpMessage as _, HttpRequest};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::grant::{Grant, Invalid, Right};
use gossip_cdn_server::problem::Problem;

pub(crate) use self::allowance::Allowance;
use self::credentials::Credentials;
pub(super) use self::credentials::{Signatures, share_of};
pub(super) use self::objects::{is_foreign_object, is_public_object, may_share};
pub(super) use self::reach::Reach;
pub(crate) use self::signer::Signer;
pub use self::signer::{ACCESS_KEY, NO_SECRET};
pub(super) use self::watched::Watched;
pub(super) use self::way::{FromHere, looks_local};
use super::errors::Fault;
use super::keys::KeyPath;
use super::{Audience, Context, Settings};
use gossip_cdn_runtime::gossip;

/// What everybody may get of a closed network, beside blobs: the page without anything in it, and whether the node works.
const OPEN: [&str; 5] = ["/", "/-/admin-token", "/healthz", "/openapi.json", "/readyz"];

/// Why a client may not do something.
#[derive(Debug, Clone, Copy)]
pub enum Denial {
    /// The node of an open network wants its write token.
    WriteToken {
        /// Whether the request had another token.
        wrong: bool,
    },
    /// The client shows nothing, and needs that right.
    NoToken(Right),
    /// The client shows nothing, and the blob is at a private node.
    Private,
    /// Its token or key pair does not hold.
    Token(Invalid),
    /// Its shared link does not hold.
    Link(Invalid),
    /// Its grant lacks that right.
    Lacks(Right),
    /// This node has its owner's key, and has not signed the client's admin right.
    AdminElsewhere,
    /// Its token came unencrypted from a public address.
    Plain,
}

/// What the credentials of a request have proved. A request without credentials has none.
#[derive(Debug, Clone, Copy)]
enum Pass {
    WriteToken,
    /// The key pair in the settings of the node.
    KeyPair,
    Granted {
        grant: Grant,
        /// The grant has the admin right, but not at this node.
        admin_elsewhere: bool,
    },
    Denied(Denial),
}

macro_rules! extractor {
    ($name:ident, $right:ident) => {
        /// Proves that the client has the right in its name.
        pub(super) struct $name;

        impl FromRequest for $name {
            type Error = Problem;
            type Future = Ready<Result<Self, Problem>>;

            fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
                let Some(context) = request.app_data::<Data<Context>>() else {
                    return ready(Err(Problem::internal("the route has no context")));
                };
                ready(may(request, &context.settings, Right::$right).map(|()| Self).map_err(|denial| Fault::from(denial).into()))
            }
        }
    };
}

extractor!(MayRead, Read);
extractor!(MayWrite, Write);
extractor!(MayDelete, Delete);
extractor!(MayAdmin, Admin);

/// Whether the client has a right.
pub(crate) fn may(request: &HttpRequest, settings: &Settings, right: Right) -> Result<(), Denial> {
    let is_guarded = settings.is_guarded();
    if !settings.closed {
        let has_token = || Credentials::of(request.headers()).is_some_and(|shown| shown.are_root(settings));
        let has_pair = || right != Right::Admin && Credentials::of(request.headers()).is_some_and(|shown| shown.are_pair_of(settings));
        let is_signed = || matches!(request.extensions().get(), Some(Pass::WriteToken | Pass::KeyPair));
        let wrong = request.headers().contains_key(header::AUTHORIZATION);
        return if right == Right::Read || !is_guarded || has_token() || has_pair() || is_signed() {
            Ok(())
        } else {
            Err(Denial::WriteToken { wrong })
        };
    }
    let is_open = settings.audience == Audience::Everybody && (right == Right::Read || right != Right::Admin && !is_guarded);
    match request.extensions().get::<Pass>() {
        _ if is_open => Ok(()),
        Some(Pass::WriteToken) => Ok(()),
        Some(Pass::KeyPair) => (right != Right::Admin).then_some(()).ok_or(Denial::Lacks(right)),
        Some(Pass::Granted { admin_elsewhere: true, .. }) if right == Right::Admin => Err(Denial::AdminElsewhere),
        Some(Pass::Granted { grant, .. }) => grant.rights.allow(right).then_some(()).ok_or(Denial::Lacks(right)),
        Some(Pass::Denied(denial)) => Err(*denial),
        None if right != Right::Admin && !is_guarded && settings.public_url.is_none() && looks_local(request) => Ok(()),
        None => Err(Denial::NoToken(right)),
    }
}

/// The grant that a request has proved.
pub(super) fn grant_of(request: &HttpRequest) -> Option<Grant> {
    if let Some(Pass::Granted { grant, .. }) = request.extensions().get() { Some(*grant) } else { None }
}

/// Checks the credentials of a request, and refuses a read that the client may not do. `key` and `blob` are what
/// its path names.
pub(super) async fn admit(request: &HttpRequest, context: &Context, key: Option<&KeyPath>, blob: Option<BlobId>) -> Result<Reach, Fault> {
    let (settings, reads) = (&context.settings, [Method::GET, Method::HEAD].contains(request.method()));
    if let Some(key) = key {
        identify(request, context).await?;
        return if reads { objects::may_read_bucket(request, context, key.owner, &key.bucket) } else { Ok(Reach::Public) };
    }
    // This is the path as the router sees it: `/%62lobs` is `/blobs`.
    let path = request.match_info().as_str();
    let (linked, object) =
        (blob.filter(|_| reads && gossip_cdn_schema::links::is_opened_by_link(path)), blob.filter(|blob| blob.is_of_key()));
    if let Some(blob) = linked.filter(|_| settings.closed) {
        if let Some(share) = share_of(request)? {
            credentials::check_share(context, blob, share).await?.map_err(Denial::Link)?;
            return object.map_or(Ok(()), |blob| may_share(context, blob)).map(|()| Reach::Shared);
        }
        if object.is_none() && settings.audience != Audience::Private {
            return Ok(Reach::Public);
        }
    }
    identify(request, context).await?;
    match object {
        Some(blob) if reads => return objects::may_read_object(request, context, blob),
        Some(blob) if !request.method().is_safe() => objects::may_change_object(request, context, blob)?,
        Some(_) | None => {}
    }
    if !settings.closed || !reads || OPEN.contains(&path) || ["/-/assets/", "/gossip/"].iter().any(|start| path.starts_with(start)) {
        return Ok(Reach::Public);
    }
    match (may(request, settings, Right::Read), gossip::caller_of(request)) {
        (Ok(()), _) => Ok(if linked.is_some() { Reach::Private } else { Reach::Public }),
        (Err(_), Some(node)) if path == "/status" && context.driver.admits(node).await? => Ok(Reach::Public),
        (Err(Denial::NoToken(_)), _) if linked.is_some() => Err(Denial::Private.into()),
        (Err(denial), _) => Err(denial.into()),
    }
}

/// Notes what the credentials of a request prove in a closed network.
async fn identify(request: &HttpRequest, context: &Context) -> Result<(), Fault> {
    if context.settings.closed
        && let Some(shown) = Credentials::of(request.headers())
    {
        let Some(pass) = shown.check(context).await? else { return Ok(()) };
        let pass = if way::may_carry_tokens(request, context) { pass } else { Pass::Denied(Denial::Plain) };
        request.extensions_mut().insert(pass);
    }
    Ok(())
}
