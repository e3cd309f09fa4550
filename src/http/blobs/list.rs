//! `GET /blobs`, which lists blobs one page at a time, sorted by time, name or id.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_schema::blobs::{BlobResponse, Page};
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{ListQuery, Order, Which};
use serde::Deserialize;

use crate::auth::may::MayReadNode;
use crate::errors::{HttpError, bad_query};
use crate::links::base_url_of;
use crate::syntax::flags::is_set;

/// The default number of entries in a page.
const DEFAULT_LIMIT: usize = 100;
/// The maximum number of entries in a page. A higher limit is lowered to this.
const MAX_LIMIT: usize = 1000;

/// The query of a list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListParams {
    /// The sort order: `newest`, `name` or `id`. The default is `name` if the `name` parameter is
    /// set, and `newest` otherwise.
    order: Option<String>,
    /// Lists only blobs whose file name contains a word that starts with this text, ignoring case.
    /// File names that start with the text are listed first.
    name: Option<String>,
    /// The pagination cursor: the value of `next` in the previous page.
    after: Option<String>,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
    /// Lists deleted blobs instead of existing ones, newest first.
    deleted: Option<String>,
    /// Lists only blobs that have concurrent versions, newest first. Deleted blobs are included.
    conflicts: Option<String>,
    /// Queries the other nodes and includes the number of copies of each blob.
    copies: Option<String>,
}

/// Lists blobs. By default, deleted blobs are omitted.
#[utoipa::path(
    tag = "blobs",
    params(ListParams),
    responses(
        (status = 200, description = "A page of blobs", body = Page),
        (
            status = 400,
            description = "Unknown sort order, or the cursor belongs to another list",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/blobs")]
pub(crate) async fn list(
    _may: MayReadNode,
    request: HttpRequest,
    params: Query<ListParams>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let wants_copies = params.copies.as_deref().is_some_and(is_set);
    let query = parse_query(params.into_inner())?;
    let page = service.list_blobs(&query)?;

    let base_url = base_url_of(&request, &service.settings);
    let now = service.now();
    let mut blobs: Vec<_> = page
        .entries
        .iter()
        .filter_map(|(blob, record)| BlobResponse::of_record(&base_url, *blob, record, now))
        .collect();
    if wants_copies {
        let counts = service.count_copies(&page).await?;
        // `counts` has no entries for deleted blobs, which are those without a size.
        let blobs_with_content = blobs.iter_mut().filter(|blob| blob.size.is_some());
        for (blob, count) in blobs_with_content.zip(counts) {
            blob.copies = Some(count);
        }
    }
    Ok(HttpResponse::Ok()
        .insert_header(("Cache-Control", "no-cache"))
        .json(Page {
            blobs,
            next: page.next,
        }))
}

/// Validates the query parameters, and converts them to a query for the store.
fn parse_query(params: ListParams) -> Result<ListQuery, Error> {
    let lists_deleted = params.deleted.as_deref().is_some_and(is_set);
    let lists_conflicts = params.conflicts.as_deref().is_some_and(is_set);
    let which = match (lists_deleted, lists_conflicts) {
        (false, false) => Which::Live,
        (true, false) => Which::Deleted,
        (false, true) => Which::Conflicts,
        (true, true) => {
            return Err(bad_query(
                "`deleted` and `conflicts` cannot be combined; the list of conflicts already \
                 includes deleted blobs.",
            ));
        }
    };
    let order = match params.order.as_deref() {
        None if params.name.is_some() => Order::Name,
        None | Some("newest") => Order::Newest,
        Some("name") => Order::Name,
        Some("id") => Order::Id,
        Some(_) => return Err(bad_query("`order` must be `newest`, `name` or `id`.")),
    };

    if params.name.is_some() && order != Order::Name {
        return Err(bad_query("`name` can only be used with order=name."));
    }
    if which != Which::Live && order != Order::Newest {
        return Err(bad_query(
            "Deleted blobs and conflicts can only be listed newest first.",
        ));
    }
    Ok(ListQuery {
        order,
        name: params.name,
        which,
        after: params.after,
        limit: page_limit(params.limit)?,
    })
}

/// Returns the page size for the `limit` parameter, after applying its default and its maximum.
pub(crate) fn page_limit(limit: Option<usize>) -> Result<usize, Error> {
    match limit.unwrap_or(DEFAULT_LIMIT) {
        0 => Err(bad_query("`limit` must be at least 1.")),
        limit => Ok(limit.min(MAX_LIMIT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_means_the_order_of_names_and_no_other() {
        let named = |order: Option<&str>| {
            parse_query(ListParams {
                name: Some("a".to_owned()),
                order: order.map(ToOwned::to_owned),
                ..ListParams::default()
            })
            .map(|query| query.order)
            .ok()
        };
        assert_eq!(named(None), Some(Order::Name));
        assert_eq!(named(Some("name")), Some(Order::Name));
        assert_eq!(named(Some("newest")), None);
    }

    #[test]
    fn limits_are_cut_and_zero_is_refused() {
        let limit = |limit| {
            parse_query(ListParams {
                limit,
                ..ListParams::default()
            })
            .map(|query| query.limit)
            .ok()
        };
        assert_eq!(limit(None), Some(100));
        assert_eq!(limit(Some(5000)), Some(1000));
        assert_eq!(limit(Some(0)), None);
        assert!(
            parse_query(ListParams {
                order: Some("size".to_owned()),
                ..ListParams::default()
            })
            .is_err()
        );
    }
}
