//! Tests the rules that have a small model of their own, outside the simulated network.

mod foundings;
mod purges;
mod releases;
