//! Tests the state table of the founding documents against the real state machines. Each test
//! starts in a row's state, sends the row's signal, and checks the result.

mod member;
mod voter;
