//! Tests the pipeline alone, and in a server.

use std::assert_matches;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use actix_rt::net::TcpStream;
use actix_web::{App, HttpRequest, HttpResponse, web};
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::serve::{Settings, listen, serve};

const GET: &str = "GET /get HTTP/1.1\r\nHost: a\r\n\r\n";
/// A body that looks like the end of some headers, and like a request.
const TEXT: &str = "\r\n\r\nGET /text HTTP/1.1\r\n\r\n";
/// Ends a test that would otherwise hang.
const DEADLINE: Duration = Duration::from_secs(60);

/// A connection whose client has sent these segments, and then does `end`.
struct Wire {
    pipeline: Rc<Pipeline>,
    segments: VecDeque<Vec<u8>>,
    end: fn() -> Poll<io::Result<()>>,
}

impl Wire {
    fn new(sent: &str, segment_size: usize) -> Self {
        let segments = sent
            .as_bytes()
            .chunks(segment_size)
            .map(Vec::from)
            .collect();
        Self {
            pipeline: Pipeline::new(),
            segments,
            end: || Poll::Pending,
        }
    }

    fn read(&mut self) -> Poll<io::Result<String>> {
        let mut bytes = [0; 1024];
        let mut buffer = ReadBuf::new(&mut bytes);
        let socket = |_: &mut Context<'_>, buffer: &mut ReadBuf<'_>| {
            let Some(segment) = self.segments.pop_front() else {
                return (self.end)();
            };
            buffer.put_slice(&segment);
            Poll::Ready(Ok(()))
        };
        ready!(self.pipeline.poll_read(
            &mut Context::from_waker(Waker::noop()),
            &mut buffer,
            socket
        ))?;
        Poll::Ready(Ok(String::from_utf8(buffer.filled().to_vec()).unwrap()))
    }

    /// Everything that can be read now.
    fn available(&mut self) -> String {
        let mut all = String::new();
        while let Poll::Ready(text) = self.read() {
            all += &text.unwrap();
        }
        all
    }
}

#[test]
fn no_request_is_read_while_another_is_answered_however_the_bytes_are_split() {
    let chunks = format!("{:X};a=b\r\n{TEXT}\r\n1\r\n0\r\n00\r\n", TEXT.len());
    let requests = [
        (GET, String::new(), Position::BeforeHead),
        (
            "PUT /sized HTTP/1.1\r\nHost: a\r\n\r\n",
            TEXT.to_owned(),
            Position::Body(TEXT.len() as u64),
        ),
        (
            "\r\n\r\nGET /after-empty-lines HTTP/1.1\nHost: a\n\n",
            String::new(),
            Position::BeforeHead,
        ),
        (
            "PUT /chunked HTTP/1.1\r\nHost: a\r\n\r\n",
            format!("{chunks}\r\n"),
            Position::ChunkSize(0),
        ),
        (
            "PUT /trailers HTTP/1.1\r\nHost: a\r\n\r\n",
            format!("{chunks}A: 1\r\nB: 2\r\n\r\n"),
            Position::ChunkSize(0),
        ),
        (GET, TEXT.repeat(2), Position::Upgraded),
    ];
    let sent: String = requests
        .iter()
        .map(|(head, body, _)| format!("{head}{body}"))
        .collect();
    for segment_size in 1..=sent.len() {
        let mut wire = Wire::new(&sent, segment_size);
        for (head, body, position) in &requests {
            assert_eq!(wire.available(), *head, "segments of {segment_size}");
            let turn = wire.pipeline.begin(*position);
            assert_eq!(wire.available(), *body, "segments of {segment_size}");
            wire.pipeline.on_flushed();
            assert_eq!(wire.available(), "", "a part of the response is written");
            drop(turn);
            assert_eq!(
                wire.available(),
                "",
                "the end of the response is not written yet"
            );
            wire.pipeline.on_flushed();
        }
    }
}

#[test]
fn a_client_that_leaves_during_a_response_is_noticed() {
    for requests in [1, 2] {
        let mut wire = Wire::new(&GET.repeat(requests), 1000);
        assert_eq!(wire.available(), GET);
        let _turn = wire.pipeline.begin(Position::BeforeHead);
        wire.end = || Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        assert_matches!(wire.read(), Poll::Ready(Err(_)));
    }
    let mut wire = Wire::new(GET, 1000);
    assert_eq!(wire.available(), GET);
    let _turn = wire.pipeline.begin(Position::BeforeHead);
    wire.end = || Poll::Ready(Ok(()));
    assert_matches!(wire.read(), Poll::Ready(Ok(text)) if text.is_empty());
}

#[test]
fn only_a_bounded_number_of_bytes_is_held_back() {
    let mut wire = Wire::new(&GET.repeat(10_000), 1000);
    assert_eq!(wire.available(), GET);
    assert!(wire.pipeline.held.borrow().len() < 1000);
    let _turn = wire.pipeline.begin(Position::BeforeHead);
    assert_eq!(wire.available(), "");
    assert!((MAX_HELD..MAX_HELD + 1000).contains(&wire.pipeline.held.borrow().len()));
    assert_eq!(wire.pipeline.phase(), Phase::Unwatched, "it has not left");
}

/// Connects to a new server that has one handler.
async fn connect<F, Arguments>(handler: F) -> TcpStream
where
    F: actix_web::Handler<Arguments, Output = HttpResponse> + Send + Sync,
    Arguments: actix_web::FromRequest + 'static,
{
    let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = listener.local_addr().unwrap();
    let app = move || App::new().default_service(web::to(handler.clone()));
    let settings = Settings {
        workers: Some(1),
        ..Settings::default()
    };
    serve(vec![listener], settings, app, |_, _| ()).unwrap();
    #[expect(clippy::disallowed_methods, reason = "these tests use real sockets")]
    let connecting = TcpStream::connect(address);
    connecting.await.unwrap()
}

/// Sends everything in one write, closes that side of the connection, and returns the responses
/// without their headers.
async fn exchange(mut client: TcpStream, sent: &str) -> Vec<String> {
    client.write_all(sent.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = String::new();
    timeout(DEADLINE, client.read_to_string(&mut received))
        .await
        .unwrap()
        .unwrap();
    let summary = |response: &str| {
        format!(
            "{} {}",
            response.split_once(' ').unwrap().0,
            response.split_once("\r\n\r\n").unwrap().1
        )
    };
    received.split("HTTP/1.1 ").skip(1).map(summary).collect()
}

#[actix_web::test]
async fn a_server_holds_back_the_later_requests_of_a_segment() {
    let count_held = async |request: HttpRequest| {
        tokio::task::yield_now().await;
        let held = request
            .conn_data::<Rc<Pipeline>>()
            .unwrap()
            .held
            .borrow()
            .len();
        HttpResponse::Ok().body((held / GET.len()).to_string())
    };
    assert_eq!(
        exchange(connect(count_held).await, &GET.repeat(3)).await,
        ["200 2", "200 1", "200 0"]
    );
}

#[actix_web::test]
async fn pipelined_requests_get_their_responses_in_order() {
    let echo = async |request: HttpRequest, body: Bytes| match request.path() {
        "/empty" => HttpResponse::NoContent().finish(),
        path => HttpResponse::Ok().body(format!("{path} {}", body.len())),
    };
    let put = |path: &str, headers: &str, body: &str| {
        format!("PUT {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n{body}")
    };
    let length = format!("Content-Length: {}", TEXT.len());
    let sent = [
        GET.to_owned(),
        put("/sized", &length, TEXT),
        put("/empty", "Content-Length: 0", ""),
        put(
            "/chunked",
            "Transfer-Encoding: chunked",
            &format!("{:x}\r\n{TEXT}\r\n0\r\nA: 1\r\n\r\n", TEXT.len()),
        ),
        put(
            "/expecting",
            &format!("Expect: 100-continue\r\n{length}"),
            TEXT,
        ),
        put("/large", "Content-Length: 40000", &"x".repeat(40_000)),
        GET.repeat(40),
    ];
    let mut expected = vec![
        "200 /get 0",
        "200 /sized 26",
        "204 ",
        "200 /chunked 26",
        "100 ",
        "200 /expecting 26",
        "200 /large 40000",
    ];
    expected.extend(["200 /get 0"; 40]);
    assert_eq!(
        exchange(connect(echo).await, &sent.concat()).await,
        expected
    );
}

#[actix_web::test]
async fn only_a_handler_that_reads_the_body_lets_its_client_continue() {
    let handler = async |request: HttpRequest, mut body: web::Payload| {
        tokio::task::yield_now().await;
        if request.path() == "/refused" {
            return HttpResponse::Forbidden().body("no");
        }
        HttpResponse::Ok().body(body.next().await.unwrap().unwrap())
    };
    let head = |path| {
        format!(
            "PUT {path} HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
        )
    };
    assert_eq!(
        exchange(connect(handler).await, &head("/refused")).await,
        ["403 no"]
    );

    let mut client = connect(handler).await;
    client.write_all(head("/read").as_bytes()).await.unwrap();
    let mut interim = [0; 25];
    let reading = timeout(DEADLINE, client.read_exact(&mut interim));
    reading.await.unwrap().unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(exchange(client, "ok").await, ["200 ok"]);
}

#[actix_web::test]
async fn a_503_ends_an_endless_body_however_it_is_delimited() {
    let handler = async || HttpResponse::ServiceUnavailable().body("busy");
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    for framing in [
        "Content-Length: 1000000000000",
        "Transfer-Encoding: chunked",
    ] {
        let (mut reader, mut writer) = connect(handler).await.into_split();
        let head = format!("PUT / HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n");
        writer.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        reader.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 503");

        let sending = async {
            let mut chunks = 0;
            while writer.write_all(chunk.as_bytes()).await.is_ok() {
                chunks += 1;
                // The buffers of the two sockets take a few MiB.
                assert!(chunks < 1000, "the body is still read with {framing}");
            }
        };
        timeout(DEADLINE, sending).await.unwrap();
    }
}

#[actix_web::test]
async fn after_an_upgrade_all_bytes_belong_to_the_new_protocol() {
    let echo = async |body: web::Payload| {
        HttpResponse::SwitchingProtocols()
            .upgrade("websocket")
            .streaming(body)
    };
    let mut client = connect(echo).await;
    let sent = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n{TEXT}"
    );
    client.write_all(sent.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(TEXT) {
        received.push(timeout(DEADLINE, client.read_u8()).await.unwrap().unwrap());
    }
    assert!(received.starts_with(b"HTTP/1.1 101 "));
}

#[actix_web::test]
async fn a_server_drops_a_silent_response_when_its_client_leaves_with_a_request_held_back() {
    let (sender, mut dropped) = mpsc::channel::<mpsc::Receiver<()>>(1);
    let silent = move || {
        let (open, closed) = mpsc::channel(1);
        sender.try_send(closed).unwrap();
        let silence = stream::poll_fn(move |_| {
            let _open = &open;
            Poll::Pending
        });
        std::future::ready(
            HttpResponse::Ok()
                .streaming(stream::iter([Ok::<_, io::Error>(Bytes::from("first"))]).chain(silence)),
        )
    };
    let mut client = connect(silent).await;
    client.write_all(GET.repeat(2).as_bytes()).await.unwrap();
    // A socket that is closed with unread bytes resets its connection.
    client.peek(&mut [0]).await.unwrap();
    drop(client);
    let mut response = dropped.recv().await.unwrap();
    assert_eq!(timeout(DEADLINE, response.recv()).await, Ok(None));
}
