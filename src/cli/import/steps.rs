//! Decides what must happen to one key, so that it has the versions of the source in their order.

use std::collections::BTreeMap;

use gossip_cdn_model::object::archive::ObjectVersionId;
use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::listing::KeyVersions;

/// What happens to one version.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step<'a> {
    /// Leave this version as it is.
    Keep(&'a ComparedVersion),
    /// Copy this version of the source into its place.
    Add(&'a ComparedVersion),
    /// Remove this version, and copy it again, because it is above a newer one.
    Reorder {
        wanted: &'a ComparedVersion,
        held: &'a ComparedVersion,
    },
    /// Give a version the tags and locks that it has at the source. Unless the listing has them,
    /// they may not differ.
    Annotate {
        wanted: &'a ComparedVersion,
        held: &'a ComparedVersion,
    },
    /// Remove this version, which the source no longer lists.
    Remove(&'a ComparedVersion),
}

/// The id of the delete marker that stands in for a latest version which could not be copied.
pub(super) fn placeholder_id() -> ObjectVersionId {
    "not-imported".parse().expect("any word is a version id")
}

impl Step<'_> {
    /// Whether the listings show that it is needed.
    pub(super) fn is_certain(&self) -> bool {
        match self {
            Self::Keep(_) => false,
            Self::Annotate { wanted, .. } => wanted.annotations.is_some(),
            Self::Add(_) | Self::Reorder { .. } | Self::Remove(_) => true,
        }
    }

    /// The difference that it removes.
    pub(super) fn difference(&self) -> String {
        let (version, what) = match self {
            Self::Keep(version) => (version, "is the same"),
            Self::Add(version) => (version, "is missing, or differs"),
            Self::Reorder { held, .. } => (held, "is out of order"),
            Self::Annotate { held, .. } => (held, "has other tags or locks"),
            Self::Remove(version) => (
                version,
                "is no longer at the source; --follow would remove it",
            ),
        };
        format!("the version {} {what}", version.identity.id)
    }
}

/// A step for each version of the source, the newest first, and then the removals, the oldest
/// first. In this order no step makes an earlier version current, wherever the import stops.
pub(super) fn plan(KeyVersions { wanted, held, .. }: &KeyVersions) -> Vec<Step<'_>> {
    let mut unmatched = BTreeMap::from_iter(
        held.iter()
            .enumerate()
            .map(|(place, held)| (held.identity.id, (place, held))),
    );
    let mut steps = Vec::new();
    // The place of the last version that stays where it is.
    let mut oldest = usize::MAX;
    for wanted in wanted.iter().rev() {
        let is_same = |held: &ComparedVersion| {
            (held.identity, &held.etag, held.size) == (wanted.identity, &wanted.etag, wanted.size)
        };
        // A new null version replaces the old one.
        let Some((place, held)) = unmatched
            .remove(&wanted.identity.id)
            .filter(|(_, held)| is_same(held))
        else {
            steps.push(Step::Add(wanted));
            continue;
        };
        if place > oldest {
            steps.push(Step::Reorder { wanted, held });
        } else {
            steps.push(if wanted.annotations == held.annotations {
                Step::Keep(held)
            } else {
                Step::Annotate { wanted, held }
            });
            oldest = place;
        }
    }
    steps.extend(
        held.iter()
            .filter(|held| !held.is_by_client && unmatched.contains_key(&held.identity.id))
            .map(Step::Remove),
    );
    steps
}

#[cfg(test)]
mod tests {
    use gossip_cdn_model::WallTime;
    use gossip_cdn_model::object::import::Imported;

    use super::*;

    /// Each letter is a version. A capital one is a client's.
    fn versions(letters: &str) -> Vec<ComparedVersion> {
        let version = |letter: char| {
            let identity = Imported {
                id: letter.to_string().parse().unwrap(),
                date: WallTime(1),
            };
            ComparedVersion {
                key: String::new(),
                identity,
                etag: None,
                size: 0,
                annotations: None,
                acl: None,
                is_by_client: letter.is_uppercase(),
            }
        };
        letters.chars().map(version).collect()
    }

    #[test]
    fn the_newest_version_is_added_first_and_the_oldest_imported_one_is_removed_first() {
        for (wanted, held, expected) in [
            ("abc", "a", "+c+b"),
            ("b", "abC", "-a"),
            ("abc", "ac", "+b"),
            ("abcd", "acbd", "~b"),
            ("", "cab", "-c-a-b"),
            ("ab", "ab", ""),
        ] {
            let key = KeyVersions {
                key: String::new(),
                wanted: versions(wanted),
                held: versions(held),
            };
            let steps = plan(&key).into_iter().map(|step| match step {
                Step::Keep(_) => String::new(),
                Step::Add(version) => format!("+{}", version.identity.id),
                Step::Remove(version) => format!("-{}", version.identity.id),
                Step::Reorder { held, .. } | Step::Annotate { held, .. } => {
                    format!("~{}", held.identity.id)
                }
            });
            assert_eq!(String::from_iter(steps), expected);
        }
    }
}
