//! What a seed decides before its run: the shape of the network, and its features.

use std::fmt;

use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::features::{Role, Row, TABLE};

/// The settings with which a network begins.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    /// How many nodes the founder has: 1 to 6.
    pub(crate) nodes: usize,
    /// Whether clients need keys, and nodes the secret.
    pub(crate) is_closed: bool,
    /// How many copies a block has; `None` for one at every node.
    pub(crate) copies: Option<usize>,
    /// The erasure code, such as `2+1`.
    pub(crate) code: Option<String>,
    /// Whether some nodes begin with further disks.
    pub(crate) has_disks: bool,
    /// Whether the founder's nodes know each other by host names.
    pub(crate) has_names: bool,
}

impl Shape {
    fn draw(random: &mut ChaCha8Rng) -> Self {
        // Small networks are cheaper, and have more special cases.
        let nodes = [1, 2, 2, 3, 3, 3, 3, 4, 4, 5, 6].choose(random);
        let copies = [Some(2), Some(2), Some(3), Some(3), None].choose(random);
        let mut shape = Self {
            nodes: *nodes.unwrap(),
            is_closed: random.random_ratio(4, 5),
            copies: *copies.unwrap(),
            code: None,
            has_disks: random.random_ratio(1, 3),
            has_names: false,
        };
        shape.has_names = shape.nodes > 1 && random.random_ratio(1, 2);
        if random.random_ratio(2, 3) {
            shape.code = shape.possible_codes().choose(random).cloned();
        }
        shape
    }

    /// Returns the number of copies, as `--copies` takes it.
    pub(crate) fn copies_text(&self) -> String {
        self.copies.map_or("all".to_owned(), |n| n.to_string())
    }

    /// Returns the erasure codes that these nodes can hold.
    pub(crate) fn possible_codes(&self) -> Vec<String> {
        let mut codes = Vec::new();
        for parity in 1..self.copies.unwrap_or(0) {
            for data in 2..=self.nodes.saturating_sub(parity) {
                codes.push(format!("{data}+{parity}"));
            }
        }
        codes
    }
}

/// The network and the features of one seed.
#[derive(Debug, Clone)]
pub struct Plan {
    pub(crate) seed: u64,
    pub(crate) shape: Shape,
    /// The features, in the order of the table.
    pub(crate) rows: Vec<&'static Row>,
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn draw(seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let shape = Shape::draw(&mut random);
        let mut rows = Vec::new();
        // Some seeds have few features, which then go deep, and others have nearly all.
        let feature_share = random.random_range(0.4..0.9);
        let fault_share = random.random_range(0.25..0.85);
        for row in TABLE {
            let share = match row.role {
                Role::Client | Role::Operator => feature_share,
                Role::Fault => fault_share,
            };
            if random.random_bool(share) && (row.create)().fits(&shape) {
                rows.push(row);
            }
        }
        if !rows.iter().any(|row| row.role == Role::Client) {
            rows.insert(0, &TABLE[0]);
        }
        Self { seed, shape, rows }
    }

    /// Leaves a feature out, to find out whether a failure needs it.
    pub fn remove(&mut self, name: &str) {
        self.rows.retain(|row| row.name != name);
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shape = &self.shape;
        let access = if shape.is_closed { "closed" } else { "open" };
        let copies = shape.copies_text();
        let code = shape.code.as_deref().unwrap_or("off");
        let disks = if shape.has_disks { " disks" } else { "" };
        let names = if shape.has_names { " names" } else { "" };
        write!(f, "nodes={} {access} ", shape.nodes)?;
        write!(f, "copies={copies} code={code}{disks}{names}:")?;
        for row in &self.rows {
            write!(f, " {}", row.name)?;
        }
        Ok(())
    }
}
