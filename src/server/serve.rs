//! Opens the listening socket and runs the HTTP server. Plain HTTP and TLS share one port.
//!
//! Every state of a connection has a time limit:
//!
//! - waiting for the first byte, and receiving a request's headers: [`HEAD_TIMEOUT`] each
//! - the TLS handshake: `HANDSHAKE_TIMEOUT`
//! - receiving a body: see [`crate::timeout`]
//! - sending a response: `TCP_USER_TIMEOUT`, which a node sets for each connection; in HTTP/2 also
//!   [`Settings::max_stall`]
//! - idle between requests: [`KEEP_ALIVE`]
//! - closing: [`DISCONNECT_TIMEOUT`]
//! - any other state outside a request: `connection::MAX_IDLE`

mod connection;
mod departure;
mod expect;
mod framing;
pub mod http2;
mod long_targets;
mod pipeline;
mod read_ahead;
mod server;
mod state;
mod tunnels;

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix_http::error::DispatchError;
use actix_http::{Extensions, HttpService, Protocol, Request, Response};
use actix_service::boxed::{self, BoxServiceFactory};
use actix_service::{
    IntoServiceFactory, Service, ServiceFactory, ServiceFactoryExt as _, apply_fn_factory,
    map_config,
};
use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::AppConfig;
use gossip_cdn_platform::net::{Listener, Socket};
use gossip_cdn_platform::stream::{BufferedSocket, Stream};
use gossip_cdn_platform::threads;
use rustls::ServerConfig;
use rustls::server::{Acceptor, ClientHello};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use self::connection::Connections;
pub(crate) use self::connection::{Connection, InRequest};
pub use self::departure::Departure;
use self::departure::Phase;
use self::http2::Frames;
use self::long_targets::Refusal;
use self::pipeline::Pipeline;
pub(crate) use self::pipeline::divert;
use self::server::{Serve, StartWorker};
pub use self::server::{Server, Stop};
pub(crate) use self::state::ServerState;
pub use self::tunnels::{Relayed, Tunnels};
use crate::pool::Client;

/// How long an idle connection is kept. Longer than clients and proxies keep theirs (nginx 60 s,
/// Caddy 120 s), so that they never send into a closing one.
pub const KEEP_ALIVE: Duration = Duration::from_secs(130);
/// How long the headers of a request may take.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take to close its end.
pub const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a TLS handshake may take. A phone on a bad network needs several retransmissions, which
/// take 1, 2, 4 and 8 seconds. The limit on waiting connections bounds what slow handshakes can
/// occupy.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// The first byte of a TLS connection (RFC 8446 section 5.1). No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The settings of a server.
#[derive(Clone, Default)]
pub struct Settings {
    /// The number of worker threads; one for each processor if `None`.
    pub workers: Option<usize>,
    /// How long requests in flight may take after a stop was requested.
    pub drain: Duration,
    /// How to answer clients that begin with TLS. If `None`, the server accepts only plain HTTP.
    pub tls: Option<ChooseTls>,
    /// The most connections that have no admitted request; unlimited if `None`.
    pub max_waiting: Option<usize>,
    /// How long the responses of an HTTP/2 connection may wait for its client. It matters only if
    /// `tls` offers HTTP/2.
    pub max_stall: Duration,
    /// How to take part in relaying; not at all if `None`.
    pub tunnels: Option<Tunnels>,
}

/// Opens a socket that listens on `address`. An error names the address, and explains the common
/// causes.
pub fn listen(address: SocketAddr) -> io::Result<Listener> {
    Listener::bind(address).map_err(|error| cannot_listen(address, &error))
}

/// Rewords the error of [`listen`] for the operator, and keeps its kind.
fn cannot_listen(address: SocketAddr, error: &io::Error) -> io::Error {
    let kind = error.kind();
    let why = if kind == io::ErrorKind::AddrInUse {
        "another process is using that address".to_owned()
    } else if kind == io::ErrorKind::PermissionDenied {
        "permission denied".to_owned()
    } else if kind == io::ErrorKind::AddrNotAvailable {
        "that IP address is not assigned to this machine".to_owned()
    } else {
        error.to_string()
    };
    io::Error::new(kind, format!("cannot listen on {address}: {why}"))
}

/// Chooses how to answer a client at that address that begins with TLS; `None` closes the
/// connection.
pub type ChooseTls =
    Arc<dyn Fn(&ClientHello<'_>, Option<SocketAddr>) -> Option<Arc<ServerConfig>> + Send + Sync>;

/// Starts a server on `listeners`. Each worker thread calls `make_app` for its own application.
/// `on_connect` sees each connection before its first request.
///
/// This does what `HttpServer` of actix-web does, except that plain and TLS connections share one
/// port. Nagle's algorithm is off: it costs 40 ms for a body in two writes. We handle signals
/// ourselves ([`crate::signals`]), because actix-web stops at once on Ctrl-C.
pub fn serve<F, I, S, B>(
    listeners: Vec<Listener>,
    settings: Settings,
    make_app: F,
    on_connect: impl Fn(&Stream, &mut Extensions) + Send + Sync + 'static,
) -> io::Result<Server>
where
    F: Fn() -> I + Send + Sync + 'static,
    I: IntoServiceFactory<S, Request>,
    S: ServiceFactory<Request, Config = AppConfig, InitError = ()> + 'static,
    S::Error: Into<actix_web::Error> + 'static,
    S::Response: Into<Response<B>> + 'static,
    S::Service: 'static,
    <S::Service as Service<Request>>::Future: 'static,
    B: MessageBody<Error = Box<dyn Error>> + 'static,
{
    let make_boxed_app = move || -> BoxedApp {
        let app = make_app()
            .into_factory()
            .map(|response| {
                let response: Response<B> = response.into();
                response.map_body(|_, body| -> BoxedBody { Box::pin(body) })
            })
            .map_err(|error| Response::from(error.into().error_response()));
        boxed::factory(app)
    };
    serve_boxed(
        listeners,
        settings,
        Arc::new(make_boxed_app),
        Arc::new(on_connect),
    )
}

/// An application whose type is erased, so that actix's HTTP server is compiled once for all
/// applications.
type BoxedApp = BoxServiceFactory<AppConfig, Request, Response<BoxedBody>, Response<BoxBody>, ()>;

/// A response body whose type is erased. [`BoxBody`] would drop an absent body at once, and so end
/// its request before the server has the response: see [`crate::request::ResponseBody`].
type BoxedBody = Pin<Box<dyn MessageBody<Error = Box<dyn Error>>>>;

/// Sees a connection before its first request.
type OnConnect = Arc<dyn Fn(&Stream, &mut Extensions) + Send + Sync>;

/// Does the work of `serve` for an application whose type is erased, so that this code is compiled
/// only once.
fn serve_boxed(
    listeners: Vec<Listener>,
    settings: Settings,
    make_app: Arc<dyn Fn() -> BoxedApp + Send + Sync>,
    on_connect: OnConnect,
) -> io::Result<Server> {
    let workers = match threads::processors() {
        Some(processors) => settings.workers.unwrap_or(processors).max(1),
        None => 1,
    };
    let drain = settings.drain;
    let state = ServerState::new();

    // Each worker thread calls this once.
    let start_worker: StartWorker = Arc::new(move |stopping| {
        let on_connect = Arc::clone(&on_connect);
        let http = HttpService::build()
            .keep_alive(KEEP_ALIVE)
            .client_request_timeout(HEAD_TIMEOUT)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .h2_max_concurrent_streams(http2::MAX_STREAMS)
            .h2_max_header_list_size(http2::MAX_HEADERS)
            .graceful_shutdown_signal(move || stopping.clone().draining())
            .on_connect_ext(move |accepted: &Accepted, data: &mut Extensions| {
                accepted.share_with_requests(data);
                on_connect(&accepted.stream, data);
            });

        // Wrap the application, so that an HTTP/1 connection knows when each request begins and
        // ends.
        let pipelined_app = apply_fn_factory(make_app(), pipeline::call);
        let http = http
            .finish(map_config(pipelined_app, |()| AppConfig::default()))
            .new_service(());

        let settings = settings.clone();
        let connections = settings
            .max_waiting
            .map(|max_waiting| Connections::new(max_waiting / workers));
        let state = Arc::clone(&state);
        Box::pin(async move {
            let worker = Worker::start(http.await?, settings, connections, state);
            let serve: Serve =
                Rc::new(move |socket| Box::pin(Rc::clone(&worker).serve(socket, Arrival::Direct)));
            Ok(serve)
        })
    });
    Server::start(listeners, workers, drain, start_worker)
}

/// How a connection has reached this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// At its listener.
    Direct,
    /// Through a relay.
    Relayed,
}

/// What one thread needs to serve connections.
struct Worker<H> {
    http: H,
    tls: Option<ChooseTls>,
    tunnels: Option<Tunnels>,
    connections: Option<Rc<Connections>>,
    state: Arc<ServerState>,
    max_stall: Duration,
}

impl<H> Worker<H>
where
    H: Service<(Accepted, Protocol, Option<SocketAddr>), Response = (), Error = DispatchError>
        + 'static,
{
    /// Creates the worker of this thread, and spawns the task that serves its share of the relayed
    /// connections.
    fn start(
        http: H,
        settings: Settings,
        connections: Option<Rc<Connections>>,
        state: Arc<ServerState>,
    ) -> Rc<Self> {
        let worker = Rc::new(Self {
            http,
            tls: settings.tls,
            tunnels: settings.tunnels,
            connections,
            state,
            max_stall: settings.max_stall,
        });
        if let Some(tunnels) = worker.tunnels.clone() {
            actix_rt::spawn(Rc::clone(&worker).serve_relayed(tunnels));
        }
        worker
    }

    /// Serves each relayed connection that this worker gets in a task of its own.
    async fn serve_relayed(self: Rc<Self>, tunnels: Tunnels) {
        while let Some(socket) = tunnels.next_relayed().await {
            actix_rt::spawn(Rc::clone(&self).serve(socket, Arrival::Relayed));
        }
    }

    /// Serves a connection until it ends, expires, or is taken over by the relay.
    async fn serve(self: Rc<Self>, socket: Socket, arrival: Arrival) -> Result<(), DispatchError> {
        let peer = socket.peer_addr().ok();
        let client = peer.map_or(Client::Everybody, |peer| Client::at(peer.ip()));
        let connection = Connection::new(&self.state, self.connections.clone(), client);

        let serving = Box::pin(self.dispatch(socket, peer, arrival, &connection));
        let result = tokio::select! {
            biased;
            () = connection.expired() => Ok(()),
            result = serving => result,
        };
        connection.departure.advance(Phase::Closed);
        result
    }

    /// Completes any TLS handshake, and passes the connection to the relay or to the HTTP service,
    /// by the protocol that the client has chosen.
    async fn dispatch(
        &self,
        socket: Socket,
        peer: Option<SocketAddr>,
        arrival: Arrival,
        connection: &Rc<Connection>,
    ) -> Result<(), DispatchError> {
        let stream = self.accept(socket, peer, arrival).await?;
        if let Some(tunnels) = &self.tunnels
            && tunnels.is_for_relay(&stream)
        {
            (tunnels.relay)(stream);
            return Ok(());
        }

        let is_http2 = stream
            .tls()
            .is_some_and(|tls| tls.alpn_protocol() == Some(http2::PROTOCOL));
        let (protocol, version) = if is_http2 {
            (Protocol::Http2, Version::Http2(Frames::new()))
        } else {
            (Protocol::Http1, Version::Http1(Pipeline::new()))
        };
        let accepted = Accepted {
            stream,
            connection: Rc::clone(connection),
            arrival,
            version,
            refusal: None,
            has_gathered: false,
        };
        tokio::select! {
            result = self.http.call((accepted, protocol, peer)) => result,
            // Close an HTTP/2 connection whose client has stopped taking its responses.
            () = connection.stalls.exceed(self.max_stall), if is_http2 => Ok(()),
        }
    }

    /// Finds out whether a client begins with TLS, and if so performs the handshake. A relayed
    /// connection must use the TLS between nodes.
    async fn accept(
        &self,
        socket: Socket,
        peer: Option<SocketAddr>,
        arrival: Arrival,
    ) -> io::Result<Stream> {
        socket.set_nodelay()?;
        if arrival == Arrival::Relayed
            && let Some(tunnels) = &self.tunnels
        {
            return handshake(socket, |_| Some(Arc::clone(&tunnels.for_nodes))).await;
        }
        if let Some(choose_tls) = &self.tls
            && begins_with_tls(&socket).await?
        {
            return handshake(socket, |hello| choose_tls(hello, peer)).await;
        }
        Ok(Stream::Plain(socket.into()))
    }
}

/// Performs the server's side of a TLS handshake within [`HANDSHAKE_TIMEOUT`]. `choose_config` gets
/// the client's hello, and refuses the connection by returning `None`.
async fn handshake(
    socket: Socket,
    choose_config: impl FnOnce(&ClientHello<'_>) -> Option<Arc<ServerConfig>>,
) -> io::Result<Stream> {
    let steps = async {
        let socket = BufferedSocket::from(socket);
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let config =
            choose_config(&start.client_hello()).ok_or(io::ErrorKind::ConnectionRefused)?;
        start.into_stream(config).await
    };
    let tls = timeout(HANDSHAKE_TIMEOUT, steps).await??;
    Ok(Stream::Tls(Box::new(tls.into())))
}

/// Waits for the client's first byte without consuming it, and returns whether it begins a TLS
/// handshake.
async fn begins_with_tls(socket: &Socket) -> io::Result<bool> {
    let mut first = [0];
    timeout(HEAD_TIMEOUT, socket.peek(&mut first)).await??;
    Ok(first == [TLS_HANDSHAKE])
}

/// The stream that actix-web reads. It reads only as much as the state of its connection allows,
/// and reports each read to the connection.
struct Accepted {
    stream: Stream,
    connection: Rc<Connection>,
    arrival: Arrival,
    version: Version,
    /// Present once a request line has turned out to be too long.
    refusal: Option<Refusal>,
    /// Whether frames of HTTP/2 wait in `stream`, so that they leave in one system call. The
    /// library flushes after each frame, and begins each of its turns with a read. So a flush only
    /// asks for another turn, and the read sends the frames.
    has_gathered: bool,
}

/// The version of HTTP on a connection, with what limits its reading.
enum Version {
    Http1(Rc<Pipeline>),
    /// Flow control limits the bytes.
    Http2(Frames),
}

impl Accepted {
    /// Stores the state of the connection in `data`, where each of its requests finds it.
    fn share_with_requests(&self, data: &mut Extensions) {
        data.insert(Rc::clone(&self.connection));
        if let Version::Http1(pipeline) = &self.version {
            data.insert(Rc::clone(pipeline));
        }
        if self.arrival == Arrival::Relayed {
            data.insert(Relayed);
        }
    }

    /// Handles a write in place of the socket, and returns its result. HTTP/1 holds back or drops a
    /// `100 Continue` that is not due, and HTTP/2 gathers its frames in the TLS buffer. Returns
    /// `None` if the write must go to the socket.
    fn intercept_write(
        &mut self,
        context: &Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Option<Poll<io::Result<usize>>> {
        if let Version::Http1(pipeline) = &self.version {
            let length = slices.iter().map(|slice| slice.len()).sum();
            return pipeline.interim.intercept(context, length);
        }
        // `gather` returns how many bytes it has put into the buffer.
        match self.stream.gather(slices) {
            // The stream has no such buffer, or that is full.
            Ok(0) => {
                self.has_gathered = false;
                None
            }
            result => {
                self.has_gathered = true;
                Some(Poll::Ready(result))
            }
        }
    }
}

impl AsyncRead for Accepted {
    /// Reads from the client, and counts the bytes for the connection. HTTP/1 passes on one request
    /// at a time, and HTTP/2 is checked for floods of tiny frames.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            stream,
            connection,
            version,
            refusal,
            has_gathered,
            ..
        } = &mut *self;
        let start = buffer.filled().len();
        match version {
            Version::Http1(pipeline) => {
                let read = pipeline.poll_read(context, buffer, |context, buffer| {
                    let read_ahead = &connection.read_ahead;
                    read_ahead.set_discarding(pipeline.is_discarding());
                    read_ahead.poll_read(stream, pipeline.announced_bytes(), context, buffer)
                });
                // The pipeline withholds the rest of a request line that is too long. actix-web
                // would wait for it forever, so the 414 is sent from here.
                if read.is_pending() && pipeline.is_in_overlong_line() {
                    return refusal
                        .get_or_insert_with(Refusal::new)
                        .poll_send(stream, context);
                }
                // While the pipeline holds back bytes of later requests, reads do not report the
                // end of the stream. So tell the handler directly that its client may have left.
                let phase = pipeline.phase();
                if phase != Phase::Open {
                    connection.departure.advance(phase);
                }
                ready!(read)?;
            }
            Version::Http2(frames) => {
                // Send the frames that were gathered since the last read.
                if std::mem::take(has_gathered)
                    && let Poll::Ready(flushed) = Pin::new(&mut *stream).poll_flush(context)
                {
                    flushed?;
                }
                stream.set_read_ahead(connection.read_ahead.http2_buffer_size());
                ready!(Pin::new(stream).poll_read(context, buffer))?;
                if !frames.on_read(&buffer.filled()[start..]) {
                    return Poll::Ready(Err(io::Error::other(
                        "the client has sent too many tiny frames",
                    )));
                }
            }
        }
        connection.on_read(buffer.filled().len() - start);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(result) = self.intercept_write(context, &[io::IoSlice::new(bytes)]) {
            return result;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(result) = self.intercept_write(context, slices) {
            return result;
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Forwards this too: without vectored writes, actix-web copies each chunk of a body into a
    /// buffer that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The next read sends the gathered frames, so only ask to be polled again.
        if self.has_gathered {
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        if let Version::Http1(pipeline) = &self.version {
            pipeline.on_flushed();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpStream;

    use actix_service::fn_service;

    use super::*;

    #[test]
    fn clients_that_come_at_once_are_not_sent_away() {
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        // The server never accepts them. A client that is dropped tries again after a second.
        let clients =
            (0..300).map(|_| TcpStream::connect_timeout(&address, Duration::from_millis(900)));
        assert_eq!(clients.collect::<io::Result<Vec<_>>>().unwrap().len(), 300);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tls_handshake_may_take_more_than_ten_seconds_but_not_for_ever() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(&[TLS_HANDSHAKE]).unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        tcp.readable().await.unwrap();
        let http = fn_service(async |_: (Accepted, Protocol, Option<SocketAddr>)| {
            Ok::<_, DispatchError>(())
        });
        let worker = Worker {
            http,
            tls: Some(Arc::new(|_, _| None)),
            tunnels: None,
            connections: None,
            state: ServerState::new(),
            max_stall: Duration::ZERO,
        };
        let mut accepting = std::pin::pin!(worker.accept(Socket::Tcp(tcp), None, Arrival::Direct));
        assert!(
            timeout(Duration::from_secs(11), &mut accepting)
                .await
                .is_err()
        );
        assert_eq!(accepting.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_port_that_is_taken_is_named() {
        let first = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = first.local_addr().unwrap();
        let error = listen(address).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert_eq!(
            error.to_string(),
            format!("cannot listen on {address}: another process is using that address")
        );
    }
}
