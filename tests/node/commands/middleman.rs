//! A test proxy between a client and a node. It stalls, truncates or corrupts the response at a
//! chosen byte.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::{Arc, Mutex};

use gossip_cdn_cluster::Node;
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::{block_on, thread};
use tokio::sync::Semaphore;

/// What the relay does to the answers on a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hold {
    /// Nothing.
    Never,
    /// Passes on that many bytes, and then nothing until it is released or cut.
    After(usize),
    /// Changes the byte at that offset.
    SpoilAt(usize),
}

#[derive(Debug, Default)]
struct State {
    holding: bool,
    cut: bool,
    requested: String,
}

/// What the test and the threads of the relay share.
struct Shared {
    state: Mutex<State>,
    /// Has no permits. Closing it releases the answers that wait for one.
    gate: Semaphore,
}

/// A relay in the test's own process, between a client and a node.
pub(crate) struct Middleman {
    /// The base URL that leads through it.
    pub(crate) url: String,
    shared: Arc<Shared>,
}

impl Middleman {
    /// Starts a relay in front of a node.
    pub(crate) fn start(node: &Node, hold: Hold) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            gate: Semaphore::new(0),
        });
        let state = Arc::clone(&shared);
        let upstream = node.server.authority().to_owned();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // If the node is gone, its clients get no answer.
                let Ok(node) = TcpStream::connect(&upstream) else {
                    continue;
                };
                let from_client = client.try_clone().unwrap();
                let to_node = node.try_clone().unwrap();
                let asking = Arc::clone(&state);
                let answering = Arc::clone(&state);
                thread::spawn(move || record(from_client, to_node, &asking));
                thread::spawn(move || pass(node, client, hold, &answering));
            }
        });
        Self { url, shared }
    }

    /// Whether an answer is being held.
    pub(crate) fn is_holding(&self) -> bool {
        self.shared.state.lock().unwrap().holding
    }

    /// Lets everything pass from now on.
    pub(crate) fn release(&self) {
        self.shared.gate.close();
    }

    /// Closes the connections that are held, and lets everything pass on later ones.
    pub(crate) fn cut(&self) {
        self.shared.state.lock().unwrap().cut = true;
        self.release();
    }

    /// Everything that the clients have sent, in lower case.
    pub(crate) fn requested(&self) -> String {
        self.shared.state.lock().unwrap().requested.clone()
    }
}

fn record(mut client: TcpStream, mut node: TcpStream, shared: &Shared) {
    let mut piece = vec![0; 64 << 10];
    while let Ok(length @ 1..) = client.read(&mut piece) {
        shared
            .state
            .lock()
            .unwrap()
            .requested
            .push_str(&String::from_utf8_lossy(&piece[..length]).to_lowercase());
        if node.write_all(&piece[..length]).is_err() {
            break;
        }
    }
    // The node may be gone.
    drop(node.shutdown(Shutdown::Write));
}

fn pass(mut node: TcpStream, mut client: TcpStream, hold: Hold, shared: &Shared) {
    let mut piece = vec![0; 64 << 10];
    let mut passed = 0;
    while let Ok(length @ 1..) = node.read(&mut piece) {
        match hold {
            Hold::SpoilAt(place) if (passed..passed + length).contains(&place) => {
                piece[place - passed] ^= 1
            }
            // A cut closes only the connections that are held at that moment. Later answers pass.
            Hold::After(most) if passed + length > most && !shared.gate.is_closed() => {
                shared.state.lock().unwrap().holding = true;
                drop(block_on(shared.gate.acquire()));
                if shared.state.lock().unwrap().cut {
                    break;
                }
            }
            Hold::Never | Hold::After(_) | Hold::SpoilAt(_) => {}
        }
        if client.write_all(&piece[..length]).is_err() {
            break;
        }
        passed += length;
    }
    drop(client.shutdown(Shutdown::Both));
    drop(node.shutdown(Shutdown::Both));
}
