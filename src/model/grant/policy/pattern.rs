//! The patterns of resources and conditions: text with wildcards and variables.
//!
//! 1. The value of a variable is literal text, so a user named `*` gains nothing.
//! 2. A variable without a usable value might stand for anything. Where the pattern could then
//!    match, the result is [`Truth::Maybe`]: an `Allow` does not apply, and a `Deny` does.
//! 3. Matching can take the product of two lengths, and a client may choose both. So all matches
//!    of one decision share a budget.

use std::borrow::Cow;
use std::cell::Cell;

use super::{Claim, Requester, Truth};

/// The budget of one decision. A step compares one piece of a pattern.
const MAX_STEPS: usize = 100_000;

/// What the matches of one decision share.
pub(super) struct Matching<'a> {
    /// Whose name and claims replace the variables.
    pub(super) requester: &'a Requester<'a>,
    steps: Cell<usize>,
}

/// A text with wildcards and variables.
#[derive(Debug, Clone)]
pub(crate) struct Pattern {
    pieces: Vec<Piece>,
    /// Whether it describes resources, where a value with a slash could leave its folder.
    is_resource: bool,
}

/// A section of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Piece {
    Text(String),
    /// `?`
    AnyCharacter,
    /// `*`
    AnyText,
    /// All up to the next slash. Only the short form has it, for the end of a bucket's name.
    RestOfName,
    /// `${aws:username}`
    Username,
    /// `${jwt:NAME}`
    Claim(String),
}

impl<'a> Matching<'a> {
    pub(super) fn new(requester: &'a Requester<'a>) -> Self {
        Self {
            requester,
            steps: Cell::new(0),
        }
    }

    /// Returns whether the budget has run out. The results of the matches then mean nothing.
    pub(super) fn is_exhausted(&self) -> bool {
        self.steps.get() > MAX_STEPS
    }

    /// Takes `steps` from the budget. Returns false if that has run out.
    fn spend(&self, steps: usize) -> bool {
        self.steps.set(self.steps.get().saturating_add(steps));
        !self.is_exhausted()
    }
}

impl Pattern {
    /// Builds a pattern of resources.
    pub(crate) fn of_pieces(pieces: Vec<Piece>) -> Self {
        Self {
            pieces,
            is_resource: true,
        }
    }

    /// Parses what follows `arn:aws:s3:::`.
    pub(super) fn of_resource(text: &str) -> Result<Self, String> {
        Ok(Self::of_pieces(parse(text, true)?))
    }

    /// Parses the value of a condition. Unless it `has_wildcards`, `*` and `?` are literal.
    pub(super) fn of_value(text: &str, has_wildcards: bool) -> Result<Self, String> {
        Ok(Self {
            pieces: parse(text, has_wildcards)?,
            is_resource: false,
        })
    }

    /// Returns whether the pattern matches `text`. A match is only [`Truth::Maybe`] if a variable
    /// has no usable value.
    pub(super) fn matches(&self, text: &str, matching: &Matching<'_>) -> Truth {
        let (pieces, certainty) = self.resolve(matching.requester);
        Truth::from(matches(&pieces, text, matching)).min(certainty)
    }

    /// Returns whether a pattern without wildcards equals `text`, ignoring case.
    pub(super) fn equals_ignoring_case(&self, text: &str, matching: &Matching<'_>) -> Truth {
        // Lowering the case of `text` takes time too. If the budget runs out, the whole request is
        // refused, whatever this returns.
        if !matching.spend(text.len()) {
            return Truth::No;
        }
        let (pieces, certainty) = self.resolve(matching.requester);
        let mut pieces = pieces.into_owned();
        for piece in &mut pieces {
            if let Piece::Text(literal) = piece {
                *literal = literal.to_lowercase();
            }
        }
        Truth::from(matches(&pieces, &text.to_lowercase(), matching)).min(certainty)
    }

    /// Returns whether the pattern matches all (`Yes`), some (`Maybe`) or none (`No`) of the texts
    /// that begin with `prefix`.
    pub(super) fn covers(&self, prefix: &str, matching: &Matching<'_>) -> Truth {
        let (pieces, certainty) = self.resolve(matching.requester);
        // If the pattern matches the prefix, its final `*` also matches whatever follows.
        if pieces.last() == Some(&Piece::AnyText) && matches(&pieces, prefix, matching) {
            return certainty;
        }

        // Otherwise the pattern matches at most some of the texts. Compare its pieces with the
        // prefix, until one contradicts the prefix or reaches beyond it.
        let mut rest = prefix;
        for piece in pieces.iter() {
            let extends_prefix = matches!(piece, Piece::Text(literal) if literal.starts_with(rest));
            if extends_prefix || rest.is_empty() || *piece == Piece::AnyText {
                return Truth::Maybe;
            }
            match skip(piece, rest) {
                Some(after) => rest = after,
                None => return Truth::No,
            }
        }
        // The pattern has ended. If no part of the prefix is left, the pattern matches one of the
        // texts: the prefix itself.
        if rest.is_empty() {
            Truth::Maybe
        } else {
            Truth::No
        }
    }

    /// Returns the text before the first wildcard, and whether there is one.
    pub(super) fn beginning(&self, requester: &Requester<'_>) -> (String, bool) {
        let mut text = String::new();
        let (pieces, _) = self.resolve(requester);
        for piece in pieces.iter() {
            let Piece::Text(literal) = piece else {
                return (text, true);
            };
            text.push_str(literal);
        }
        (text, false)
    }

    /// Returns the pieces with the variables replaced by their values, and how certain a match of
    /// them is. A variable without a usable value becomes a wildcard, and makes that
    /// [`Truth::Maybe`].
    fn resolve(&self, requester: &Requester<'_>) -> (Cow<'_, [Piece]>, Truth) {
        let mut pieces = Cow::Borrowed(self.pieces.as_slice());
        let mut certainty = Truth::Yes;
        for (at, piece) in self.pieces.iter().enumerate() {
            let value = match piece {
                Piece::Username => requester.name.as_deref(),
                Piece::Claim(name) => requester.claim(name).and_then(Claim::text),
                Piece::Text(_) | Piece::AnyCharacter | Piece::AnyText | Piece::RestOfName => {
                    continue;
                }
            };
            // In a resource, an empty value or one with a slash could lead into another folder.
            let is_unusable = |it: &str| it.is_empty() || (self.is_resource && it.contains('/'));
            pieces.to_mut()[at] = match value {
                Some(value) if !is_unusable(value) => Piece::Text(value.to_owned()),
                Some(_) | None => {
                    certainty = Truth::Maybe;
                    Piece::AnyText
                }
            };
        }
        (pieces, certainty)
    }
}

/// Splits a text into its pieces.
fn parse(text: &str, has_wildcards: bool) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let piece = match character {
            '*' if has_wildcards => Piece::AnyText,
            '?' if has_wildcards => Piece::AnyCharacter,
            '$' if characters.as_str().starts_with('{') => {
                characters.next();
                let (name, rest) = characters
                    .as_str()
                    .split_once('}')
                    .ok_or_else(|| format!("a variable in {text:?} lacks its closing brace"))?;
                characters = rest.chars();
                parse_variable(name)?
            }
            _ => Piece::Text(character.into()),
        };
        // Consecutive literal characters form one piece.
        if let (Some(Piece::Text(last)), Piece::Text(next)) = (pieces.last_mut(), &piece) {
            last.push_str(next);
        } else {
            pieces.push(piece);
        }
    }
    Ok(pieces)
}

/// Parses what stands between `${` and `}`. A default value, which would follow a comma, is
/// refused.
fn parse_variable(name: &str) -> Result<Piece, String> {
    // These three are escapes for the characters themselves.
    if ["*", "?", "$"].contains(&name) {
        Ok(Piece::Text(name.to_owned()))
    } else if name.eq_ignore_ascii_case("aws:username") {
        Ok(Piece::Username)
    } else if let Some(claim) = name.strip_prefix("jwt:")
        && !claim.contains(',')
    {
        Ok(Piece::Claim(claim.to_owned()))
    } else {
        Err(format!("the variable {name:?} is not supported"))
    }
}

/// Returns whether `pieces` match all of `text`; false if the budget runs out. After a mismatch,
/// only the last `*` takes one more character, so the time is at most the product of the two
/// lengths.
fn matches(pieces: &[Piece], text: &str, matching: &Matching<'_>) -> bool {
    let mut next = 0;
    let mut rest = text;
    // Where to resume after a mismatch: the piece after the last `*`, and the text that this `*`
    // has left so far.
    let mut after_wildcard = None;
    while matching.spend(1) {
        // The text after the next piece, or `None` for a mismatch. A `*` first takes nothing.
        let remainder = match pieces.get(next) {
            None if rest.is_empty() => return true,
            None => None,
            Some(Piece::AnyText) if next + 1 == pieces.len() => return true,
            Some(Piece::AnyText) => {
                after_wildcard = Some((next + 1, rest));
                Some(rest)
            }
            Some(piece) => skip(piece, rest),
        };
        if let Some(remainder) = remainder {
            next += 1;
            rest = remainder;
        } else if let Some((resume_at, tried)) = after_wildcard
            && let Some(shorter) = skip(&Piece::AnyCharacter, tried)
        {
            after_wildcard = Some((resume_at, shorter));
            next = resume_at;
            rest = shorter;
        } else {
            break;
        }
    }
    false
}

/// Returns what remains of `text` after `piece`, or `None` if `text` does not begin with it. The
/// caller must handle `*` and variables itself: they give `None`.
fn skip<'a>(piece: &Piece, text: &'a str) -> Option<&'a str> {
    match piece {
        Piece::Text(literal) => text.strip_prefix(literal.as_str()),
        // This removes the first character, whichever it is.
        Piece::AnyCharacter => text.strip_prefix(|_: char| true),
        Piece::RestOfName => Some(text.trim_start_matches(|character| character != '/')),
        Piece::AnyText | Piece::Username | Piece::Claim(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wildmatch::WildMatch;

    use super::*;

    proptest! {
        #[test]
        fn a_pattern_matches_as_in_another_implementation(
            text in "[aé/*?]{0,6}", key in "[aé/]{0,6}",
        ) {
            let pattern = Pattern::of_resource(&text).unwrap();
            let anybody = Requester::default();
            let matching = Matching::new(&anybody);
            let expected = Truth::from(WildMatch::new(&text).matches(&key));
            prop_assert_eq!(pattern.matches(&key, &matching), expected);
        }

        #[test]
        fn what_is_certain_for_a_prefix_holds_for_each_key_under_it(
            text in "[ab*?]{0,5}", prefix in "[ab]{0,3}", rest in "[ab]{0,4}",
        ) {
            let pattern = Pattern::of_resource(&text).unwrap();
            let anybody = Requester::default();
            let matching = Matching::new(&anybody);
            let for_all = pattern.covers(&prefix, &matching);
            let for_one = pattern.matches(&(prefix + &rest), &matching);
            prop_assert!(for_all == Truth::Maybe || for_all == for_one);
        }
    }
}
