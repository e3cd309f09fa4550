//! Reads streams of server-sent events.

use std::io::{Read as _, Write as _};

use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::time::Instant;

use crate::{PATIENCE, Server};

/// A stream of server-sent events, read as it comes.
pub struct Events {
    connection: TcpStream,
    text: String,
}

impl Events {
    /// Opens a stream; `last` is the id of the last event seen, if any.
    pub fn open(server: &Server, path: &str, last: Option<&str>) -> Self {
        Self::open_with(
            server,
            path,
            &last
                .map(|last| format!("Last-Event-ID: {last}\r\n"))
                .unwrap_or_default(),
        )
    }

    /// Opens a stream with an access key.
    pub fn open_as(server: &Server, key: &str, path: &str) -> Self {
        Self::open_with(server, path, &format!("Authorization: Bearer {key}\r\n"))
    }

    fn open_with(server: &Server, path: &str, headers: &str) -> Self {
        let mut connection = TcpStream::connect(server.authority()).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n",
            server.authority()
        );
        connection.write_all(head.as_bytes()).unwrap();
        let mut events = Self {
            connection,
            text: String::new(),
        };
        // Every stream begins with a comment. No event after it is missed.
        while !events.text.contains(":\n\n") {
            assert!(events.read() > 0, "{}", events.text);
        }
        events
    }

    /// The id and the data of the next event of that name. Events of other names wait until they
    /// are asked for.
    pub fn next(&mut self, name: &str) -> (String, serde_json::Value) {
        let wanted = format!("event: {name}\ndata: ");
        let start = Instant::now();
        loop {
            if let Some((before, rest)) = self.text.split_once(&wanted)
                && let Some((data, rest)) = rest.split_once('\n')
            {
                let id = before
                    .rsplit_once("id: ")
                    .map(|(_, id)| id.trim().to_owned())
                    .unwrap_or_default();
                let data = serde_json::from_str(data).unwrap();
                self.text = format!("{before}{rest}");
                return (id, data);
            }
            // An idle stream still sends a sign of life now and then, so this loop goes on.
            assert!(
                start.elapsed() < PATIENCE,
                "no event {name} within {PATIENCE:?}: {}",
                self.text
            );
            assert!(self.read() > 0, "the stream ended: {}", self.text);
        }
    }

    /// Whether the server's end of the connection is open. A client that
    /// does not read need not notice that the server gave up.
    pub fn is_open_at_the_server(&self) -> bool {
        self.connection.is_open_at_peer()
    }

    /// Reads until the server ends the stream, and returns the text that [`Events::next`] did not
    /// take.
    pub fn end(mut self) -> String {
        // The connection stays open after the last chunk.
        while !self.text.ends_with("\r\n0\r\n\r\n") && self.read() > 0 {}
        self.text
    }

    fn read(&mut self) -> usize {
        let mut bytes = [0; 4096];
        let count = self.connection.read(&mut bytes).unwrap();
        self.text += &String::from_utf8_lossy(&bytes[..count]);
        count
    }
}
