//! Tests the HTTP cache in front of an origin, as clients and the origin see it.

mod attacks;
mod departures;
mod faults;
mod forwarding;
mod health;
mod limit;
mod network;
pub(crate) mod origin;
mod prepared;
mod purge_requests;
mod purges;
mod ranges;
mod requests;
mod rules;
mod sharing;
mod traffic;
mod tunnels;
