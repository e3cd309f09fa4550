//! Tests the world with a tiny program.

use std::ffi::OsString;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, Command};
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::file::replace;
use gossip_cdn_platform::net::Listener;
use gossip_cdn_platform::process::Output;
use gossip_cdn_platform::{clock, host};

use crate::net::{TcpListener, TcpStream};
use crate::time::Instant;
use crate::{Launch, Machine, Process, Program, Signal, World, thread};

const ADDRESS: &str = "127.0.0.1:7";

/// Removes a file when it is dropped.
struct Tidy(PathBuf);

impl Drop for Tidy {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap();
    }
}

/// Prints a random number, and echoes one connection at a time until it is asked to stop. While it
/// runs, the file of `--file` exists.
fn echo(definition: Command, arguments: Vec<OsString>) -> LocalBoxFuture<'static, i32> {
    Box::pin(async move {
        let matches = definition.get_matches_from(arguments);
        let _tidy = matches.get_one::<String>("file").map(|file| {
            let path = Path::new(file);
            replace(path, &path.with_extension("new"), b"running").unwrap();
            Tidy(file.into())
        });
        let Ok(Listener::Pipes(listener)) = Listener::bind(ADDRESS.parse().unwrap()) else {
            return 2;
        };
        tokio::task::spawn_local(async move {
            loop {
                let socket = std::future::poll_fn(|context| listener.poll_accept(context)).await;
                let (mut from, mut to) = tokio::io::split(socket);
                tokio::io::copy(&mut from, &mut to).await.ok();
            }
        });
        let stop = host::current().stop_signal().unwrap();
        let number = u64::from_le_bytes(clock::random_bytes().unwrap());
        writeln!(Output::Standard.open(), "{number}").unwrap();
        stop.await;
        0
    })
}

fn enter(seed: u64) -> World {
    let program = Program {
        definition: || Command::new("echo").arg(Arg::new("file").long("file").env("FILE")),
        run: echo,
    };
    World::enter(seed, program)
}

fn start(machine: &Machine, launch: Launch) -> Process {
    let process = Process::start(machine, launch);
    process.first_line();
    process
}

fn echoes(mut stream: &TcpStream) -> bool {
    let mut answer = [0; 2];
    let minute = Duration::from_secs(60);
    stream.set_read_timeout(Some(minute)).unwrap();
    stream.write_all(b"hi").is_ok() && stream.read_exact(&mut answer).is_ok() && answer == *b"hi"
}

#[test]
fn a_seed_decides_random_bytes_and_times() {
    let run = |seed| {
        let _world = enter(seed);
        let began = Instant::now();
        let process = start(&Machine::new("echo"), Launch::default());
        for _ in 0..20 {
            assert!(echoes(&TcpStream::connect(ADDRESS).unwrap()));
        }
        (process.first_line(), began.elapsed())
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).0, run(2).0);
}

#[test]
fn threads_take_turns_in_the_order_of_their_timers() {
    let _world = enter(0);
    let began = Instant::now();
    let order = std::sync::Mutex::new(Vec::new());
    thread::scope(|scope| {
        for hours in [3, 1, 2] {
            let order = &order;
            scope.spawn(move || {
                thread::sleep(Duration::from_secs(3600 * hours));
                order.lock().unwrap().push(hours);
            });
        }
    });
    assert_eq!(*order.lock().unwrap(), [1, 2, 3]);
    assert_eq!(began.elapsed().as_secs(), 3 * 3600);
}

#[test]
fn readers_wake_in_the_same_order_however_their_peers_are_closed() {
    let mut orders = Vec::new();
    for is_reversed in [false, true] {
        let _world = enter(0);
        let listener = TcpListener::bind(ADDRESS).unwrap();
        let order = std::sync::Mutex::new(Vec::new());
        thread::scope(|scope| {
            let mut peers = Vec::new();
            for number in 0..8 {
                let mut stream = TcpStream::connect(ADDRESS).unwrap();
                peers.push(listener.accept().unwrap());
                let order = &order;
                scope.spawn(move || {
                    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
                    order.lock().unwrap().push(number);
                });
            }
            thread::sleep(Duration::from_secs(1));
            if is_reversed {
                peers.reverse();
            }
        });
        orders.push(order.into_inner().unwrap());
    }
    assert_eq!(orders[0], orders[1]);
}

#[test]
fn bytes_wait_during_a_cut_and_during_a_pause() {
    let _world = enter(0);
    let machine = Machine::new("echo");
    let process = start(&machine, Launch::default());
    let mut stream = TcpStream::connect(ADDRESS).unwrap();

    machine.cut_from(&Machine::of_test());
    assert!(!echoes(&stream));
    let refusal = TcpStream::connect(ADDRESS).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::TimedOut);
    machine.reconnect_to(&Machine::of_test());
    stream.read_exact(&mut [0; 2]).unwrap();

    process.signal(Signal::Stop);
    assert!(!echoes(&stream));
    process.signal(Signal::Continue);
    stream.read_exact(&mut [0; 2]).unwrap();
}

#[test]
fn a_reader_that_stops_makes_its_writer_wait() {
    let _world = enter(0);
    let _process = start(&Machine::new("echo"), Launch::default());
    let mut stream = TcpStream::connect(ADDRESS).unwrap();
    let minute = Duration::from_secs(60);
    stream.set_write_timeout(Some(minute)).unwrap();
    let error = stream.write_all(&vec![0; 1 << 20]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_killed_process_tidies_nothing_up_and_frees_its_address() {
    let _world = enter(0);
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("data");
    std::fs::create_dir(&folder).unwrap();
    let launch = Launch {
        variables: vec![("FILE".into(), folder.join("file").into())],
        folders: vec![folder.clone()],
        ..Launch::default()
    };
    let process = start(&Machine::new("echo"), launch);
    let stream = TcpStream::connect(ADDRESS).unwrap();

    process.signal(Signal::Kill);
    assert_eq!(process.wait().code(), None);
    assert!(folder.join("file").exists());
    assert!(!echoes(&stream));
    let refusal = TcpStream::connect(ADDRESS).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);

    let next = start(&Machine::new("echo"), Launch::default());
    next.signal(Signal::Terminate);
    assert!(next.wait().success());
}

/// Returns whether a test that runs this program for a second fails.
fn fails(run: fn(Command, Vec<OsString>) -> LocalBoxFuture<'static, i32>) -> bool {
    let test = std::thread::spawn(move || {
        let definition = || Command::new("broken");
        let _world = World::enter(0, Program { definition, run });
        let _process = Process::start(&Machine::new("broken"), Launch::default());
        thread::sleep(Duration::from_secs(1));
    });
    test.join().is_err()
}

#[test]
fn a_process_that_panics_or_spins_fails_the_test() {
    assert!(!fails(|_, _| Box::pin(async { 1 })));
    assert!(fails(|_, _| Box::pin(async {
        panic!("as a test of panics")
    })));
    assert!(fails(|_, _| {
        Box::pin(std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            std::task::Poll::Pending
        }))
    }));
}
