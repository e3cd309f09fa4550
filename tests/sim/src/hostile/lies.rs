//! Mutates a valid message so that it is wrong but still looks plausible (structure-aware fuzzing).
//!
//! Half of the mutations copy a value from the same field of an earlier message. The others insert
//! values that no honest node sends: maximum numbers, identifiers of the wrong kind, and empty or
//! duplicated lists.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

/// Number of values that are remembered for one place.
const REMEMBERED: usize = 16;
/// Larger lists and texts are not remembered.
const LARGE: usize = 64;

/// Numbers that have broken programs before. The one in the middle is 1 January 2026, in
/// microseconds since 1970.
const NUMBERS: [u64; 14] = [
    0,
    1,
    2,
    3,
    7,
    100,
    1 << 16,
    1 << 32,
    1_767_225_600_000_000,
    1 << 53,
    (1 << 63) - 1,
    1 << 63,
    u64::MAX - 1,
    u64::MAX,
];

/// Changes messages, with the help of values from earlier ones.
#[derive(Debug, Default)]
pub(crate) struct Liar {
    /// Values from earlier messages, by the name of their field.
    heard: BTreeMap<String, Vec<Value>>,
}

impl Liar {
    /// Changes a few things in a message.
    pub(crate) fn change(&mut self, message: &mut Value, rng: &mut ChaCha8Rng) {
        for _ in 0..rng.random_range(1..4) {
            self.change_somewhere("", message, rng);
        }
    }

    fn change_somewhere(&mut self, place: &str, value: &mut Value, rng: &mut ChaCha8Rng) {
        self.remember(place, value, rng);
        if !place.is_empty() && rng.random_ratio(1, 5) {
            return self.replace(place, value, rng);
        }
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                let chosen = rng.random_range(0..fields.len());
                if let Some((name, field)) = fields.iter_mut().nth(chosen) {
                    self.change_somewhere(&name.clone(), field, rng);
                }
            }
            Value::Array(list) if !list.is_empty() => {
                let chosen = rng.random_range(0..list.len());
                self.change_somewhere(place, &mut list[chosen], rng);
            }
            Value::Object(_)
            | Value::Array(_)
            | Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_) => {
                self.replace(place, value, rng);
            }
        }
    }

    fn remember(&mut self, place: &str, value: &Value, rng: &mut ChaCha8Rng) {
        let large = match value {
            Value::Array(list) => list.len() > LARGE,
            Value::String(text) => text.len() > LARGE * LARGE,
            Value::Object(_) | Value::Null | Value::Bool(_) | Value::Number(_) => false,
        };
        if large {
            return;
        }
        let heard = self.heard.entry(place.to_owned()).or_default();
        if heard.len() < REMEMBERED {
            heard.push(value.clone());
        } else {
            heard[rng.random_range(0..REMEMBERED)] = value.clone();
        }
    }

    fn replace(&mut self, place: &str, value: &mut Value, rng: &mut ChaCha8Rng) {
        if rng.random()
            && let Some(other) = self.heard.get(place).and_then(|heard| heard.choose(rng))
        {
            value.clone_from(other);
            return;
        }
        match value {
            Value::Null => *value = json!(number(rng)),
            Value::Bool(flag) => *flag = !*flag,
            Value::Number(_) => *value = json!(number(rng)),
            Value::String(text) => *text = change_text(text, rng),
            Value::Array(list) => match rng.random_range(0..4) {
                0 => list.clear(),
                1 => list.reverse(),
                2 => list.truncate(list.len() / 2),
                _ => list.extend_from_within(..),
            },
            Value::Object(fields) => {
                let chosen = fields
                    .keys()
                    .nth(rng.random_range(0..fields.len().max(1)))
                    .cloned();
                let Some(field) = chosen.as_ref().and_then(|name| fields.remove(name)) else {
                    return;
                };
                // The keys of some objects are numbers or names, so they can lie too.
                fields.insert(change_text(&chosen.unwrap_or_default(), rng), field);
            }
        }
    }
}

fn number(rng: &mut ChaCha8Rng) -> u64 {
    NUMBERS[rng.random_range(0..NUMBERS.len())].wrapping_add(rng.random_range(0..2))
}

/// Changes the numbers and letters in a name, and usually keeps its form.
fn change_text(text: &str, rng: &mut ChaCha8Rng) -> String {
    let (head, tail) = text
        .split_once('.')
        .map_or((text, None), |(head, tail)| (head, Some(tail)));
    let with_tail =
        |head: String| tail.map_or_else(|| head.clone(), |tail| format!("{head}.{tail}"));
    let is_hex = !head.is_empty() && head.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (head.strip_prefix(['c', 'o']), rng.random_range(0..8)) {
        (_, 0) => String::new(),
        // The name of a message gets the other channel, or another number.
        (Some(_), 1..4) if head.starts_with('c') => with_tail(head.replacen('c', "o", 1)),
        (Some(_), 1..4) => with_tail(head.replacen('o', "c", 1)),
        (Some(_), _) => with_tail(format!(
            "{}{}",
            head.get(..1).unwrap_or_default(),
            number(rng)
        )),
        (None, 1..4) if head.parse::<u64>().is_ok() => with_tail(number(rng).to_string()),
        // A stamp, a hash or a sum.
        (None, 1) if is_hex => with_tail("0".repeat(head.len())),
        (None, 2) if is_hex => with_tail("f".repeat(head.len())),
        (None, _) if is_hex => with_tail(format!("{:0width$x}", number(rng), width = head.len())),
        (None, 1) => text.repeat(2),
        (None, _) => text.chars().rev().collect(),
    }
}
