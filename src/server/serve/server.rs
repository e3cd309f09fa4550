//! Accepts connections and passes them to workers, until the server is stopped.
//!
//! actix-server does that for a socket of the operating system, with a thread for each worker. The
//! pipes of a simulated network have one worker, in local tasks. In both cases, a stop cancels all
//! tasks that the workers have started.

use std::future::poll_fn;
use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_http::error::DispatchError;
use actix_service::{fn_factory, fn_service};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::net::{Listener, PipeListener, Socket};
use gossip_cdn_platform::threads;
use tokio::sync::watch;
use tokio::time::timeout;

/// Serves one connection to its end.
pub(super) type Serve = Rc<dyn Fn(Socket) -> LocalBoxFuture<'static, Result<(), DispatchError>>>;

/// Creates the worker of the calling thread.
pub(super) type StartWorker =
    Arc<dyn Fn(Stopping) -> LocalBoxFuture<'static, Result<Serve, ()>> + Send + Sync>;

/// A handle of a running server. The server keeps running if its handles are dropped.
#[derive(Debug, Clone)]
pub struct Server {
    stopping: Stopping,
    /// This channel closes when the server has ended.
    running: watch::Receiver<()>,
}

/// How a server stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// Requests in flight may finish within [`Settings::drain`](super::Settings::drain).
    Gracefully,
    /// All connections are closed.
    AtOnce,
}

/// Whether a server has been asked to stop, and how. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Stopping(watch::Sender<Option<Stop>>);

impl Stopping {
    /// Waits until the server is asked to stop.
    async fn requested(&self) -> Stop {
        let mut receiver = self.0.subscribe();
        // The channel cannot close, because `self` is one of its senders.
        let stop = receiver.wait_for(Option::is_some).await;
        stop.ok().and_then(|stop| *stop).unwrap_or(Stop::AtOnce)
    }

    /// Waits until the server is asked to stop gracefully.
    pub(super) async fn draining(self) {
        if self.requested().await == Stop::AtOnce {
            std::future::pending().await
        }
    }
}

impl Server {
    /// Starts to accept connections on `listeners`.
    pub(super) fn start(
        listeners: Vec<Listener>,
        workers: usize,
        drain: Duration,
        start_worker: StartWorker,
    ) -> io::Result<Self> {
        let stopping = Stopping::default();
        let (is_running, running) = watch::channel(());
        let acceptor = Acceptor {
            start_worker,
            drain,
            stopping: stopping.clone(),
            is_running,
        };

        let mut sockets = Vec::new();
        let mut pipes = Vec::new();
        for listener in listeners {
            match listener {
                Listener::Tcp(listener) => sockets.push(listener),
                Listener::Pipes(listener) => pipes.push(listener),
            }
        }
        // A host is either real or simulated, so one of the two lists is empty.
        if pipes.is_empty() {
            acceptor.spawn_for_tcp(sockets, workers)?;
        } else {
            acceptor.spawn_for_pipes(pipes);
        }
        Ok(Self { stopping, running })
    }

    /// Stops the server, and waits until it has ended.
    pub async fn stop(&self, how: Stop) {
        self.stopping.0.send_replace(Some(how));
        self.ended().await;
    }

    /// Waits until the server has ended, because it was stopped or has failed.
    pub async fn ended(&self) {
        // Nothing is ever sent, so this returns when the channel closes.
        self.running.clone().changed().await.ok();
    }
}

/// What the task of a server needs.
struct Acceptor {
    start_worker: StartWorker,
    drain: Duration,
    stopping: Stopping,
    /// Is dropped when the server has ended.
    is_running: watch::Sender<()>,
}

impl Acceptor {
    /// Starts actix-server with so many `workers`.
    fn spawn_for_tcp(self, listeners: Vec<TcpListener>, workers: usize) -> io::Result<()> {
        let start_worker = Arc::clone(&self.start_worker);
        let stopping = self.stopping.clone();
        // actix-server takes a factory, which creates the service that handles each accepted
        // socket.
        let factory = move || {
            let starting = start_worker(stopping.clone());
            async move {
                let serve = starting.await?;
                Ok::<_, ()>(fn_service(move |tcp| serve(Socket::Tcp(tcp))))
            }
        };
        let mut builder = actix_server::Server::build()
            .disable_signals()
            .shutdown_timeout(self.drain.as_secs())
            .workers(workers);
        for listener in listeners {
            let factory = factory.clone();
            builder = builder.listen("http", listener, move || fn_factory(factory.clone()))?;
        }
        let server = builder.run();

        let handle = server.handle();
        threads::spawn(async move {
            let stop_when_asked = async {
                let how = self.stopping.requested().await;
                handle.stop(how == Stop::Gracefully).await;
            };
            tokio::select! {
                biased;
                result = server => {
                    if let Err(error) = result {
                        tracing::error!("the HTTP server stopped: {error}");
                    }
                }
                () = stop_when_asked => {}
            }
            drop(self.is_running);
        });
        Ok(())
    }

    /// Starts one worker, in local tasks.
    fn spawn_for_pipes(self, listeners: Vec<Arc<dyn PipeListener>>) {
        actix_rt::spawn(async move {
            threads::with_own_tasks(self.serve_pipes(listeners)).await;
            drop(self.is_running);
        });
    }

    /// Serves each connection in a task of its own, until the server has to end.
    async fn serve_pipes(&self, listeners: Vec<Arc<dyn PipeListener>>) {
        let Ok(serve) = (self.start_worker)(self.stopping.clone()).await else {
            tracing::error!("the HTTP server stopped: its worker cannot start");
            return;
        };
        // Each open connection holds a receiver of this channel.
        let connections = watch::Sender::new(());
        let accepting = async {
            loop {
                let socket = poll_fn(|context| poll_accept_any(&listeners, context)).await;
                let serving = serve(socket);
                let is_open = connections.subscribe();
                actix_rt::spawn(async move {
                    // An error concerns only this connection.
                    serving.await.ok();
                    drop(is_open);
                });
            }
        };
        let how = tokio::select! {
            biased;
            how = self.stopping.requested() => how,
            never = accepting => never,
        };

        drop(listeners);
        if how == Stop::Gracefully {
            timeout(self.drain, connections.closed()).await.ok();
        }
    }
}

/// Takes the next connection of the first of `listeners` that has one.
fn poll_accept_any(listeners: &[Arc<dyn PipeListener>], context: &mut Context<'_>) -> Poll<Socket> {
    listeners
        .iter()
        .map(|listener| listener.poll_accept(context))
        .find(Poll::is_ready)
        .unwrap_or(Poll::Pending)
}
