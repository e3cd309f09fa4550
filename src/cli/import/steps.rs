//! Decides what must happen to one key, so that it has the versions of the source in their order.

use std::collections::BTreeMap;

use gossip_cdn_model::object::version_id::ObjectVersionId;
use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::listing::KeyVersions;

/// What happens to one version.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step<'a> {
    /// Leave this copy as it is.
    Keep(&'a ComparedVersion),
    /// Copy this version of the source into its place.
    Add(&'a ComparedVersion),
    /// Remove the copy, and copy the original again, because the copy is above a newer version.
    Reorder {
        original: &'a ComparedVersion,
        copy: &'a ComparedVersion,
    },
    /// Give the copy the tags and locks of the original. If the source's listing does not include
    /// them, they may turn out to be equal already.
    Annotate {
        original: &'a ComparedVersion,
        copy: &'a ComparedVersion,
    },
    /// Remove this copy, whose original the source no longer lists.
    Remove(&'a ComparedVersion),
}

/// Returns the id of the *placeholder*: the delete marker that stands in for a latest version which
/// could not be copied.
pub(super) fn placeholder_id() -> ObjectVersionId {
    "not-imported".parse().expect("any word is a version id")
}

pub(super) fn is_placeholder(version: &ComparedVersion) -> bool {
    version.identity.id == placeholder_id()
}

impl Step<'_> {
    /// Returns whether the listings alone prove that this step is needed. That is not so for
    /// `Annotate` if the source's listing omits tags and locks, because they may be equal.
    pub(super) fn is_certain(&self) -> bool {
        match self {
            Self::Keep(_) => false,
            Self::Annotate { original, .. } => original.annotations.is_some(),
            Self::Add(_) | Self::Reorder { .. } | Self::Remove(_) => true,
        }
    }

    /// Describes the difference between the servers that this step would remove.
    pub(super) fn difference(&self) -> String {
        let (version, description) = match self {
            Self::Keep(copy) => (copy, "is the same"),
            Self::Add(original) => (original, "is missing, or differs"),
            Self::Reorder { copy, .. } => (copy, "is out of order"),
            Self::Annotate { copy, .. } => (copy, "has other tags or locks"),
            Self::Remove(copy) => (copy, "is no longer at the source; --follow would remove it"),
        };
        format!("the version {} {description}", version.identity.id)
    }
}

/// Returns the steps that make a key match the source: one for each version at the source, the
/// newest first, and then the removals, the oldest first. In this order no step makes an earlier
/// version current, wherever the import stops.
///
/// A position is an index into `at_target`, which has the oldest version first.
pub(super) fn plan(versions: &KeyVersions) -> Vec<Step<'_>> {
    // The copies whose originals the loop below has not seen yet, by version id.
    let mut unmatched = BTreeMap::new();
    for (position, copy) in versions.at_target.iter().enumerate() {
        unmatched.insert(copy.identity.id, (position, copy));
    }

    let mut steps = Vec::new();
    // The position of the oldest copy so far that stays where it is.
    let mut lowest_position = usize::MAX;
    for original in versions.at_source.iter().rev() {
        let Some((position, copy)) = unmatched.remove(&original.identity.id) else {
            steps.push(Step::Add(original));
            continue;
        };
        if !is_copy_of(copy, original) {
            // The source has reused the id, as it does with `null`. The new copy replaces the old
            // one, which needs no removal.
            steps.push(Step::Add(original));
        } else if position > lowest_position {
            // The copy lies above that of a newer version.
            steps.push(Step::Reorder { original, copy });
        } else {
            lowest_position = position;
            if original.annotations == copy.annotations {
                steps.push(Step::Keep(copy));
            } else {
                steps.push(Step::Annotate { original, copy });
            }
        }
    }

    for version in &versions.at_target {
        if !version.is_by_client && unmatched.contains_key(&version.identity.id) {
            steps.push(Step::Remove(version));
        }
    }
    steps
}

fn is_copy_of(copy: &ComparedVersion, original: &ComparedVersion) -> bool {
    copy.identity == original.identity && copy.etag == original.etag && copy.size == original.size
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
                at_source: versions(wanted),
                at_target: versions(held),
            };
            let steps = plan(&key).into_iter().map(|step| match step {
                Step::Keep(_) => String::new(),
                Step::Add(version) => format!("+{}", version.identity.id),
                Step::Remove(version) => format!("-{}", version.identity.id),
                Step::Reorder { copy, .. } | Step::Annotate { copy, .. } => {
                    format!("~{}", copy.identity.id)
                }
            });
            assert_eq!(String::from_iter(steps), expected);
        }
    }
}
