//! A minimal HTTP/1.1 client with keep-alive. Unlike a library, it does not normalize the requests
//! that it sends.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};

use gossip_cdn_cluster::PATIENCE;
use gossip_cdn_world::net::TcpStream;

use crate::requests::Request;

pub(crate) struct Connection {
    authority: String,
    stream: Option<BufReader<TcpStream>>,
}

impl Connection {
    pub(crate) fn new(authority: &str) -> Self {
        Self {
            authority: authority.to_owned(),
            stream: None,
        }
    }

    /// Sends a request. Returns the status line, the headers and the decoded body of the answer.
    pub(crate) fn exchange(&mut self, request: &Request) -> io::Result<String> {
        let mut stream = match self.stream.take().map(|stream| send(stream, request)) {
            Some(Ok(stream)) => stream,
            // The server may have closed the connection after its last answer.
            Some(Err(_)) | None => send(self.connect()?, request)?,
        };
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &line(&mut stream)?;
        }
        let has_body = request.method != "HEAD"
            && !["204", "304"].contains(&head.split(' ').nth(1).unwrap_or_default());
        let mut body = Vec::new();
        if has_body && header(&head, "transfer-encoding").is_some() {
            while let length @ 1.. =
                u64::from_str_radix(line(&mut stream)?.trim(), 16).map_err(io::Error::other)?
            {
                stream.by_ref().take(length).read_to_end(&mut body)?;
                line(&mut stream)?;
            }
            line(&mut stream)?;
        } else if has_body {
            let length = header(&head, "content-length")
                .map_or(Ok(u64::MAX), str::parse)
                .map_err(io::Error::other)?;
            stream.by_ref().take(length).read_to_end(&mut body)?;
        }
        self.stream = Some(stream);
        head += &String::from_utf8_lossy(&body);
        Ok(head)
    }

    fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect(&self.authority)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(BufReader::new(stream))
    }
}

/// The value of a header in an answer.
pub(crate) fn header<'a>(answer: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = answer
        .lines()
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.split_once(':'));
    fields
        .find(|(found, _)| found.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim())
}

/// Writes the request, and waits for the first byte of the answer.
fn send(mut stream: BufReader<TcpStream>, request: &Request) -> io::Result<BufReader<TcpStream>> {
    stream.get_mut().write_all(request.to_string().as_bytes())?;
    if stream.fill_buf()?.is_empty() {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(stream)
    }
}

fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = Vec::new();
    if stream.read_until(b'\n', &mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}
