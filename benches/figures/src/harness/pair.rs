//! Starts two nodes with the same records and message history, and counts the traffic between them.

use std::time::Duration;

use gossip_cdn_cluster::Node;
use gossip_cdn_store::{Options, Store, checked_json};
use tempfile::TempDir;

use crate::harness::agreement::{acquainted, introduce, same_records};
use crate::harness::client::Client;
use crate::harness::filling::Giver;
use crate::harness::namespaces::{Flow, Places};
use crate::harness::report::{Broken, claim, remark};
use crate::harness::waiting::{pause, wait};
use crate::messages::histories::voters;

/// The Ed25519 seed of the first node.
pub(crate) const KEY: [u8; 32] = [78; 32];
const PATIENCE: Duration = Duration::from_secs(900);
/// How long the nodes are left alone before the measurement. By then members and blocks have
/// spread.
const SETTLING: Duration = Duration::from_secs(5);

pub(crate) struct Pair {
    pub(crate) clients: Vec<Client>,
    places: Places,
    _nodes: Vec<Node>,
    _folder: TempDir,
}

impl Pair {
    /// Gives both nodes the same `records` records, and introduces them to each other.
    pub(crate) fn with(records: u64) -> Result<Self, Broken> {
        let places = Places::of(&[1, 1])?;
        let folder = TempDir::new()?;
        let data = |number: usize| folder.path().join(number.to_string());
        let flags = |number: usize| if number == 0 { &["--found"][..] } else { &[] };
        // The first node has a known key, so that others can speak as that node.
        drop(Store::open(&data(0), Options::small("gossip-cdn", KEY))?);
        let state = checked_json::to_vec(&"member")?;
        std::fs::write(data(0).join("join-state.json"), state)?;
        let nodes = places
            .all()
            .iter()
            .enumerate()
            .map(|(number, place)| place.node(&data(number), flags(number)));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let mut clients = places
            .all()
            .iter()
            .map(|place| place.client())
            .collect::<Result<Vec<_>, _>>()?;
        for client in &mut clients {
            // The empty block that all the records name.
            client.write(b"")?;
            Giver::stranger(client)?.give(client, 0..records)?;
        }
        introduce(&mut clients[0], &places.all()[1].address())?;
        acquainted(&mut clients, 2)?;
        wait("both vote", PATIENCE, || {
            clients
                .iter_mut()
                .try_fold(true, |all, client| Ok(all && voters(client)? == 2))
        })?;
        let said = clients[0].send("POST", "/-/messages?wait=delivered", b"hello")?;
        claim(said.status == 201, || {
            format!("a message is not delivered: {}", said.status)
        })?;
        let mut pair = Self {
            clients,
            places,
            _nodes: nodes,
            _folder: folder,
        };
        let took = pair.agree()?;
        remark(&format!(
            "both have the same {records} records, {:.1} s after they met",
            took.as_secs_f64()
        ));
        pause(SETTLING)?;
        Ok(pair)
    }

    /// Waits until both have the same records.
    pub(crate) fn agree(&mut self) -> Result<Duration, Broken> {
        wait("both have the same records", PATIENCE, || {
            same_records(&mut self.clients)
        })
    }

    /// The traffic that both have sent to each other so far.
    pub(crate) fn traffic(&self) -> Result<Flow, Broken> {
        Flow::sent(self.places.all())
    }
}
