//! Overloads a node with uploads whose clients give up before they have sent their bodies.
//!
//! The crowd writes to the shared keys, so the model notices if one of its uploads is stored. It
//! also notices if an upload of the other clients takes effect although it was refused.

use std::io::Write as _;
use std::sync::Arc;

use gossip_cdn_cluster::ROOT;
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;

use crate::actor::Actor;
use crate::features::Feature;
use crate::network::Node;
use crate::objects::Object;

/// One crowd is shorter than the queue that marks a node as overloaded, and the other is longer.
const CROWD_SIZES: [usize; 2] = [30, 300];
/// The announced size of each upload. A few such uploads take all places of an idle node.
const LENGTH: usize = 8 << 20;
/// How many whole uploads arrive with the crowd.
const PATIENT_CLIENTS: usize = 6;

#[derive(Default)]
pub(crate) struct Crowds;

impl Feature for Crowds {
    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let size = actor.pick(&CROWD_SIZES).unwrap();
        actor.begin_fault(format!("{size} uploads stall at {node}"));

        thread::scope(|scope| {
            let mut connections = Vec::new();
            for number in 0..size {
                let object = any_object(actor);
                connections.extend(begin_upload(actor, &node, &object));
                if number % (size / PATIENT_CLIENTS) == 0 {
                    let mut client = Actor::new(&actor.swarm, actor.feature);
                    let node = &node;
                    scope.spawn(move || client.upload(node, &object));
                }
            }
            actor.pause(1..=6);
            drop(connections);
        });
    }
}

fn any_object(actor: &mut Actor) -> Arc<Object> {
    let bucket = actor.bucket(|_| true);
    actor.object(&bucket, "")
}

/// Sends the beginning of an upload. Returns `None` if the node is down, or has refused it.
fn begin_upload(actor: &Actor, node: &Node, object: &Object) -> Option<TcpStream> {
    let mut request = format!("PUT {} HTTP/1.1\r\n", object.path());
    request += &format!("host: {}\r\ncontent-length: {LENGTH}\r\n", node.address);
    if actor.swarm.shape.is_closed {
        request += &format!("authorization: Bearer {ROOT}\r\n");
    }
    request += "\r\nthe first bytes";

    let mut connection = TcpStream::connect(&node.address).ok()?;
    connection.write_all(request.as_bytes()).ok()?;
    Some(connection)
}
