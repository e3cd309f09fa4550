#!/usr/bin/env bash
# awc 3.11.0: if a server sends "103 Early Hints" before its response, the client returns the 103 as the response, with
# an empty body. RFC 9110 section 15.2 requires a client to read on to the final response.
#
# Seen: status 103, body ""
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cargo init -q --name finding --vcs none
cargo add -q awc@=3.11.0 --no-default-features
cargo add -q actix-rt@2 --no-default-features
cat >src/main.rs <<'RUST'
use std::io::{Read, Write};
use std::net::TcpListener;

fn main() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.read(&mut [0; 4096]).unwrap();
        stream.write_all(b"HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n").unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\npage").unwrap();
    });
    actix_rt::System::new().block_on(async {
        let mut response = awc::Client::new().get(url).send().await.unwrap();
        let body = response.body().await.unwrap();
        println!("status {}, body {:?}", response.status().as_u16(), String::from_utf8_lossy(&body));
    });
}
RUST
seen=$(cargo run -q)
echo "$seen"
[ "$seen" = 'status 103, body ""' ]
