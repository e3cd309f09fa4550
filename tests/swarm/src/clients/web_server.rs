//! A tiny web server on the test's machine, which stands in for origins and receivers of events.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread;

/// A request that the server has received.
pub(crate) struct Received {
    pub(crate) method: String,
    pub(crate) path: String,
    /// Its header lines, in lowercase.
    pub(crate) headers: String,
    pub(crate) body: Vec<u8>,
}

/// The answer to a request.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) cache_control: &'static str,
    pub(crate) body: Vec<u8>,
}

/// Starts a server that runs until the world ends, and returns its base URL.
pub(crate) fn serve(respond: impl Fn(&Received) -> Response + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let respond = Arc::new(respond);
    thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            let respond = Arc::clone(&respond);
            // A connection that breaks is the fault of its node, which then tries again.
            thread::spawn(move || answer(&stream, &*respond));
        }
    });
    url
}

/// Answers one request.
fn answer(mut stream: &TcpStream, respond: &impl Fn(&Received) -> Response) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let mut reader = BufReader::new(stream);
    let mut first_line = String::new();
    reader.read_line(&mut first_line)?;
    let mut headers = String::new();
    while !headers.ends_with("\r\n\r\n") {
        if reader.read_line(&mut headers)? == 0 {
            return Ok(());
        }
    }
    headers.make_ascii_lowercase();
    let mut lines = headers.lines();
    let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;

    let method = first_line.split(' ').next().unwrap_or_default().to_owned();
    let path = first_line.split(' ').nth(1).unwrap_or_default().to_owned();
    let response = respond(&Received {
        method,
        path,
        headers,
        body,
    });
    let head = format!(
        "HTTP/1.1 {} -\r\nconnection: close\r\ncache-control: {}\r\ncontent-length: {}\r\n\r\n",
        response.status,
        response.cache_control,
        response.body.len()
    );
    stream.write_all(head.as_bytes())?;
    if !first_line.starts_with("HEAD") {
        stream.write_all(&response.body)?;
    }
    Ok(())
}
