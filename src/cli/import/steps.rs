//! Decides what must happen to one key, so that it has the versions of the source in their order.

use std::collections::BTreeMap;

use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::listing::KeyVersions;

/// One change of a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step<'a> {
    /// Copy this version of the source. It becomes the newest.
    Add(&'a ComparedVersion),
    /// Remove this version, and copy it again, because an older one has arrived after it.
    Reorder { wanted: &'a ComparedVersion, held: &'a ComparedVersion },
    /// Give a version the tags and locks that it has at the source. Unless the listing has them, they may not differ.
    Annotate { wanted: &'a ComparedVersion, held: &'a ComparedVersion },
    /// Remove this version, which the source no longer lists.
    Remove(&'a ComparedVersion),
}

impl Step<'_> {
    /// Whether the listings show that it is needed.
    pub(super) fn is_certain(&self) -> bool {
        !matches!(self, Self::Annotate { wanted, .. } if wanted.annotations.is_none())
    }

    /// The difference that it removes.
    pub(super) fn difference(&self) -> String {
        let (version, what) = match self {
            Self::Add(version) => (version, "is missing, or differs"),
            Self::Reorder { held, .. } => (held, "is out of order"),
            Self::Annotate { held, .. } => (held, "has other tags or locks"),
            Self::Remove(version) => (version, "is no longer at the source; --follow would remove it"),
        };
        format!("the version {} {what}", version.identity.id)
    }
}

/// The steps in their order. A version that is added before newer ones is put in its place by the next pass. So nothing
/// is removed for the sake of a version that cannot be copied.
pub(super) fn plan(KeyVersions { wanted, held, .. }: &KeyVersions) -> Vec<Step<'_>> {
    let mut unmatched = BTreeMap::from_iter(held.iter().enumerate().map(|(place, held)| (held.identity.id, (place, held))));
    let mut steps = Vec::new();
    // The place of the last version that stays where it is.
    let mut latest = 0;
    for wanted in wanted {
        let is_same = |held: &ComparedVersion| (held.identity, &held.etag, held.size) == (wanted.identity, &wanted.etag, wanted.size);
        // A new null version replaces the old one.
        let Some((place, held)) = unmatched.remove(&wanted.identity.id).filter(|(_, held)| is_same(held)) else {
            steps.push(Step::Add(wanted));
            continue;
        };
        if place < latest {
            steps.push(Step::Reorder { wanted, held });
            latest = usize::MAX;
        } else {
            steps.extend((wanted.annotations != held.annotations).then_some(Step::Annotate { wanted, held }));
            latest = place;
        }
    }
    steps.extend(unmatched.into_values().filter(|(_, held)| !held.is_by_client).map(|(_, held)| Step::Remove(held)));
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
            let identity = Imported { id: letter.to_string().parse().unwrap(), date: WallTime(1) };
            ComparedVersion { key: String::new(), identity, etag: None, size: 0, annotations: None, is_by_client: letter.is_uppercase() }
        };
        letters.chars().map(version).collect()
    }

    #[test]
    fn versions_are_added_in_order_and_only_imported_ones_are_removed() {
        for (wanted, held, expected) in
            [("abc", "a", "+b+c"), ("b", "abC", "-a"), ("abc", "ac", "+b"), ("abcd", "acbd", "~c~d"), ("ab", "ab", "")]
        {
            let key = KeyVersions { key: String::new(), wanted: versions(wanted), held: versions(held) };
            let steps = plan(&key).into_iter().map(|step| match step {
                Step::Add(version) => format!("+{}", version.identity.id),
                Step::Remove(version) => format!("-{}", version.identity.id),
                Step::Reorder { held, .. } | Step::Annotate { held, .. } => format!("~{}", held.identity.id),
            });
            assert_eq!(String::from_iter(steps), expected);
        }
    }
}
