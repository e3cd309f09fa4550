//! What operators see and change. The caller has checked that the client has the right to do so.
//!
//! | module | contents |
//! |---|---|
//! | `status`, `snapshot` | the status document; the numbers behind the metrics and the console |
//! | `map`, `changes` | the network map; the live changes |
//! | `members` | listing, introducing, forgetting and draining members |
//! | [`disks`] | listing, adding and removing the disks of this node |
//! | `invitations` | who belongs to a closed network: invitations, expulsions |
//! | `time` | the operator's confirmation of a time that is in doubt |
//! | `secret` | the settings that all nodes of an owner need |
//! | [`access_logs`], `owner_settings` | access logs; the record that stores their settings |
//! | [`consequences`] | what a change exposes, deletes and ends; who can reach what |
//! | [`audit`] | the trail of changes, sign-ins and deletes |

pub mod access_logs;
pub mod audit;
mod changes;
pub mod consequences;
pub mod disks;
mod invitations;
mod map;
mod members;
mod owner_settings;
mod secret;
mod snapshot;
mod status;
mod time;

use std::time::Duration;

use gossip_cdn_protocol::WallTime;

pub use self::invitations::InvitationRequest;
pub use self::members::Introduced;
pub use self::snapshot::{NodeSnapshot, Overview, StoreSnapshot};
pub use self::status::{StatusContext, misbehaviour, transfer_counters};

/// Returns the time that is `ago` before `now`.
fn before(now: WallTime, ago: Duration) -> WallTime {
    let millis = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
    WallTime(now.0.saturating_sub(millis))
}
