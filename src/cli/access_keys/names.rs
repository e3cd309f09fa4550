//! Lets the name of a key or of a shared link stand for its id.

use gossip_cdn_model::grant::KeyId;
use gossip_cdn_schema::access::{AccessKeysResponse, LinksResponse};

use crate::client::Client;
use crate::error::CommandError;
use crate::screen::printable;

/// Returns the id of the key that `word` names. An id always wins over a name, because a thief
/// could name a key after another one. A word that names no key is returned as it is.
pub(crate) async fn key_id(client: &Client, word: &str) -> Result<String, CommandError> {
    if word.parse::<KeyId>().is_ok() {
        return Ok(word.to_owned());
    }
    let keys = match client.json::<AccessKeysResponse>("/-/keys").await {
        Ok(response) => response.keys,
        // A client that may not list the keys can still use an id.
        Err(CommandError::Denied(_)) => Vec::new(),
        Err(error) => return Err(error),
    };
    // An id may also have another form than a `KeyId`, for example that of an imported key.
    if keys.iter().any(|key| key.id == word) {
        return Ok(word.to_owned());
    }
    let id = find_id_by_name(word, "keys", keys.into_iter().map(|key| (key.name, key.id)))?;
    Ok(id.unwrap_or_else(|| word.to_owned()))
}

/// Returns the id of the stored link that is called `name`.
pub(crate) async fn link_id(client: &Client, name: &str) -> Result<String, CommandError> {
    let LinksResponse { links, .. } = client.json("/-/links").await?;
    let id = find_id_by_name(
        name,
        "links",
        links.into_iter().map(|link| (link.name, link.id)),
    )?;
    id.ok_or_else(|| {
        CommandError::NotFound(printable(&format!(
            "no link has the name or id {name}; see `gossip-cdn share ls`"
        )))
    })
}

/// Returns the id that has `name`, among `pairs` of a name and an id. Fails if several have that
/// name; `things` is the plural noun for that error.
fn find_id_by_name(
    name: &str,
    things: &str,
    pairs: impl Iterator<Item = (String, String)>,
) -> Result<Option<String>, CommandError> {
    let mut ids = Vec::new();
    for (candidate, id) in pairs {
        // An unset shell variable must not select what has no name.
        if candidate == name && !name.is_empty() {
            ids.push(id);
        }
    }
    if ids.len() > 1 {
        return Err(CommandError::Usage(printable(&format!(
            "{name} means several {things}, so use an id: {}",
            ids.join(", ")
        ))));
    }
    Ok(ids.pop())
}
