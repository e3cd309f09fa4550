//! Measures the latency of normal clients while the node also has ten thousand idle connections,
//! slow readers and slow writers (a Slowloris load).
//!
//! 1. A separate process holds the idle connections. Each sends a request shortly before the node's
//!    idle timeout.
//! 2. A slow reader requests more than the socket buffers hold, and reads 100 bytes per second. A
//!    slow writer sends one byte per second.
//! 3. After all these connections have closed, the node must have as many open files as before, or
//!    the benchmark fails.
//! 4. The load is repeated for several rounds. Memory use that grows with each round indicates a
//!    leak.
//! 5. Each round is compared with a baseline taken just before it, because a machine's speed varies
//!    over time.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use gossip_cdn_cluster::interruption::go_on;
use tempfile::TempDir;

use crate::plain;
use crate::served::{Kind, Served};
use crate::table::{Failed, remark};

/// Size of a blob that does not fit into the buffers between a node and a reader.
const LARGE: u64 = 64 << 20;
/// Pause between two requests on a held connection: less than the 20 s after which the node closes
/// an idle one.
const PULSE: Duration = Duration::from_secs(10);
/// The longest wait until all slow clients are cut.
const PATIENCE: Duration = Duration::from_secs(90);
/// Pause between the end of a round and the count of what is left.
const SETTLING: Duration = Duration::from_secs(15);
/// How many more bytes may be resident after the last round than after the first: less than a
/// kilobyte for each connection of one round.
const FLAT: u64 = 8 << 20;
/// The path that slow readers ask for.
const SLOWLY: &str = "/blobs/00000000-0000-4000-8000-000000000001";

/// How many connections, and where.
#[derive(Debug, clap::Args)]
pub(crate) struct Connections {
    /// The kind of node.
    #[command(flatten)]
    node: Kind,
    /// The folder to work in; it is left as it was.
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Idle connections.
    #[arg(long, default_value_t = 10_000)]
    idle: usize,
    /// Slow readers, and as many slow writers.
    #[arg(long, default_value_t = 200)]
    slow: usize,
    /// How long others are measured before each round, and during it, in seconds.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// How often all connections come and go.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// How long other clients waited: the median and the 99th percentile.
#[derive(Debug, Clone, Copy)]
struct Waits {
    p50: Duration,
    p99: Duration,
}

/// The result of a round.
struct Round {
    before: Waits,
    waits: Waits,
    /// Open files and resident bytes while all were there.
    files: usize,
    memory: u64,
    /// For readers and for writers: whether all were cut, and when.
    cut: [(&'static str, (bool, String)); 2],
    /// Open files and resident bytes afterwards.
    files_after: usize,
    memory_after: u64,
}

/// Prints the figures.
pub(crate) fn measure(how: &Connections) -> Result<(), Failed> {
    let folder = TempDir::new_in(&how.data)?;
    let node = Served::start(folder.path(), how.node, None)?;
    let large = folder.path().join("large");
    fs::File::create(&large)?.set_len(LARGE)?;
    plain::put(&node, SLOWLY, &large)?;
    let others = Others::new(&node)?;
    let files = node.open_files()?;
    let memory = node.resident()?;
    let mut rounds = Vec::new();
    for number in 1..=how.rounds.max(1) {
        let round = round(how, &node, &others, files)?;
        remark(&format!(
            "round {number} of {}: {} MiB are left",
            how.rounds,
            round.memory_after >> 20
        ));
        rounds.push(round);
    }
    print(how, files, memory, &rounds)
}

/// All connections come, are slow, are cut, and go.
fn round(
    how: &Connections,
    node: &Served,
    others: &Others,
    files_before: usize,
) -> Result<Round, Failed> {
    let authority = node.server.authority();
    let before = others.wait(Duration::from_secs(how.seconds), || Ok(()))?;
    let mut held = Held::start(authority, how.idle)?;
    let mut slow = Slow::start(node, SLOWLY, how.slow)?;
    let waits = others.wait(Duration::from_secs(how.seconds), || slow.go_on())?;
    let files = node.open_files()?;
    let memory = node.resident()?;
    while !slow.are_cut() {
        go_on()?;
        if slow.begin.elapsed() > PATIENCE {
            break;
        }
        slow.go_on()?;
    }
    let cut = [
        ("readers", slow.report(true)),
        ("writers", slow.report(false)),
    ];
    held.end()?;
    drop(slow);
    let begin = Instant::now();
    while node.open_files()? > files_before + 16 {
        if begin.elapsed() > Duration::from_secs(30) {
            return Err(Failed(format!(
                "the node had {files_before} open files, and {} are left",
                node.open_files()?
            )));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    // If the node returns memory to the system, it does so within this time.
    std::thread::sleep(SETTLING);
    Ok(Round {
        before,
        waits,
        files,
        memory,
        cut,
        files_after: node.open_files()?,
        memory_after: node.resident()?,
    })
}

/// Prints the rounds, beside the open `files` and the resident `memory` before the first.
fn print(how: &Connections, files: usize, memory: u64, rounds: &[Round]) -> Result<(), Failed> {
    let mut out = io::stdout().lock();
    let held = |is| if is { "yes" } else { "**no**" };
    writeln!(
        out,
        "| quantity | before | with {} idle, {} slow readers and writers; {} rounds | goal | held \
         |",
        how.idle,
        how.slow,
        rounds.len()
    )?;
    writeln!(out, "|---|---|---|---|---|")?;
    type Of = fn(&Waits) -> Duration;
    for (what, of) in [
        ("p50", (|waits| waits.p50) as Of),
        ("p99", |waits| waits.p99),
    ] {
        let told = |when: fn(&Round) -> &Waits| {
            joined(rounds.iter().map(|round| of(when(round)).as_micros()))
        };
        let is = held(
            rounds
                .iter()
                .all(|round| of(&round.waits) <= of(&round.before) * 2),
        );
        let before = told(|round| &round.before);
        let during = told(|round| &round.waits);
        writeln!(
            out,
            "| others' GET of 1 KiB, {what} | {before} us | {during} us | at most doubled | {is} |"
        )?;
    }
    for place in 0..2 {
        let told: Vec<_> = rounds
            .iter()
            .filter_map(|round| round.cut.get(place))
            .collect();
        let all = told.iter().all(|(_, (all, _))| *all);
        let who = told.first().map_or("", |(who, _)| who);
        let said = joined(told.iter().map(|(_, (_, told))| told.clone()));
        writeln!(out, "| slow {who} cut | | {said} | all | {} |", held(all))?;
    }
    let open = joined(rounds.iter().map(|round| round.files));
    let left = joined(rounds.iter().map(|round| round.files_after));
    writeln!(
        out,
        "| open files; afterwards | {files} | {open}; {left} | as before | yes |"
    )?;
    let mib = |bytes: u64| bytes >> 20;
    let open = joined(rounds.iter().map(|round| mib(round.memory)));
    let left = joined(rounds.iter().map(|round| mib(round.memory_after)));
    // The first round needs new memory. If later rounds need more, memory is lost.
    let grown = match rounds {
        [first, .., last] => last.memory_after.saturating_sub(first.memory_after),
        [_] | [] => 0,
    };
    writeln!(
        out,
        "| resident MiB; afterwards | {} | {open}; {left} | flat | {} |",
        mib(memory),
        held(grown <= FLAT)
    )?;
    Ok(())
}

fn joined(values: impl Iterator<Item = impl ToString>) -> String {
    values
        .map(|value| value.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Holds connections open for another process, until standard input ends. This is the command
/// `hold`.
pub(crate) fn hold(authority: &str, count: usize) -> Result<(), Failed> {
    // Each connection is an open file, here and at the node.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit {
            current: limit.maximum,
            ..limit
        },
    )?;
    static OVER: AtomicBool = AtomicBool::new(false);
    std::thread::spawn(|| {
        // Any input ends the wait, and so does the end of the input.
        drop(io::stdin().read(&mut [0]));
        OVER.store(true, Ordering::Relaxed);
    });
    // Each connection has the time of its last request. The one that waited longest comes first.
    let mut connections = VecDeque::with_capacity(count);
    while !OVER.load(Ordering::Relaxed) {
        if connections.len() < count {
            let mut connection = Client::new(authority)?;
            connection.get("/healthz")?;
            connections.push_back((connection, Instant::now()));
            if connections.len() == count {
                writeln!(io::stdout(), "holding")?;
            }
        } else {
            std::thread::sleep(Duration::from_millis(5));
        }
        while let Some((mut connection, _)) =
            connections.pop_front_if(|(_, asked)| asked.elapsed() > PULSE)
        {
            connection.get("/healthz")?;
            connections.push_back((connection, Instant::now()));
        }
    }
    Ok(())
}

/// The process that holds the idle connections.
struct Held(Child);

impl Held {
    fn start(authority: &str, count: usize) -> Result<Self, Failed> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["hold", authority, &count.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut held = Self(command.spawn()?);
        let mut line = String::new();
        if let Some(stdout) = held.0.stdout.take() {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        if line.trim() != "holding" {
            return Err(Failed(format!(
                "{count} connections are not held; are so many open files allowed?"
            )));
        }
        remark(&format!("{count} connections are held"));
        Ok(held)
    }

    /// Ends the process. Fails if a connection was lost before.
    fn end(&mut self) -> Result<(), Failed> {
        let early = self.0.try_wait()?;
        drop(self.0.stdin.take());
        let status = self.0.wait()?;
        if early.is_some() || !status.success() {
            return Err(Failed(format!(
                "the idle connections were not held to the end: {status}"
            )));
        }
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // It may have ended already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A client with one connection.
struct Client {
    reader: BufReader<TcpStream>,
    authority: String,
}

impl Client {
    fn new(authority: &str) -> Result<Self, Failed> {
        let stream = TcpStream::connect(authority)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        // The buffer is small, because there are many connections.
        Ok(Self {
            reader: BufReader::with_capacity(2048, stream),
            authority: authority.to_owned(),
        })
    }

    /// Gets a path, and reads the answer to its end.
    fn get(&mut self, path: &str) -> Result<(), Failed> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.authority);
        self.reader.get_mut().write_all(request.as_bytes())?;
        let (status, length) = plain::head(&mut self.reader)?;
        let length = length
            .filter(|_| status == 200)
            .ok_or_else(|| Failed(format!("{path}: status {status}")))?;
        io::copy(&mut self.reader.by_ref().take(length), &mut io::sink())?;
        Ok(())
    }
}

/// Clients that are neither idle nor slow: each gets 1 KiB again and again, with a pause of a
/// millisecond.
struct Others {
    authority: String,
}

impl Others {
    const PATH: &str = "/blobs/00000000-0000-4000-8000-000000000002";
    const CLIENTS: usize = 4;

    fn new(node: &Served) -> Result<Self, Failed> {
        let folder = TempDir::new()?;
        let small = folder.path().join("small");
        fs::write(&small, [7; 1024])?;
        plain::put(node, Self::PATH, &small)?;
        Ok(Self {
            authority: node.server.authority().to_owned(),
        })
    }

    /// How long these clients wait for their answers. They ask for `length`, while `meanwhile` runs
    /// again and again.
    fn wait(
        &self,
        length: Duration,
        mut meanwhile: impl FnMut() -> Result<(), Failed>,
    ) -> Result<Waits, Failed> {
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let clients: Vec<_> = (0..Self::CLIENTS)
                .map(|_| scope.spawn(|| self.ask_until(&over)))
                .collect();
            let begin = Instant::now();
            let mut done = Ok(());
            while begin.elapsed() < length && done.is_ok() {
                std::thread::sleep(Duration::from_millis(50));
                done = go_on().map_err(Failed::from).and_then(|()| meanwhile());
            }
            over.store(true, Ordering::Relaxed);
            let mut waits = Vec::new();
            for client in clients {
                waits.extend(
                    client
                        .join()
                        .map_err(|_| Failed("a client panicked".to_owned()))??,
                );
            }
            done.map(|()| Waits {
                p50: quantile(&mut waits, 500),
                p99: quantile(&mut waits, 990),
            })
        })
    }

    fn ask_until(&self, over: &AtomicBool) -> Result<Vec<Duration>, Failed> {
        let mut client = Client::new(&self.authority)?;
        let mut waits = Vec::new();
        while !over.load(Ordering::Relaxed) {
            let begin = Instant::now();
            client.get(Self::PATH)?;
            waits.push(begin.elapsed());
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(waits)
    }
}

/// The value below which that many thousandths of the values lie.
fn quantile(values: &mut [Duration], thousandths: usize) -> Duration {
    values.sort_unstable();
    let place = (values.len() * thousandths / 1000).min(values.len().saturating_sub(1));
    values.get(place).copied().unwrap_or_default()
}

/// A slow reader or writer.
struct Laggard {
    stream: TcpStream,
    reads: bool,
    /// When the node's end of the connection was found closed.
    cut: Option<Duration>,
}

/// All slow clients.
struct Slow {
    all: Vec<Laggard>,
    begin: Instant,
    /// When the clients last had their turn.
    last: Instant,
}

impl Slow {
    fn start(node: &Served, path: &str, count: usize) -> Result<Self, Failed> {
        let authority = node.server.authority();
        let begin = Instant::now();
        let laggard = |reads| {
            let mut stream = TcpStream::connect(authority)?;
            if reads {
                write!(stream, "GET {path} HTTP/1.1\r\nHost: {authority}\r\n\r\n")?;
            } else {
                write!(stream, "{}\r\n", node.upload_head("/slow", LARGE))?;
            }
            stream.set_nonblocking(true)?;
            Ok(Laggard {
                stream,
                reads,
                cut: None,
            })
        };
        let all = (0..count)
            .flat_map(|_| [true, false])
            .map(laggard)
            .collect::<Result<_, Failed>>()?;
        Ok(Self {
            all,
            begin,
            last: begin,
        })
    }

    /// Lets each client take or give a little, once a second, and records which ones were cut.
    fn go_on(&mut self) -> Result<(), Failed> {
        std::thread::sleep(Duration::from_millis(50));
        if self.last.elapsed() < Duration::from_secs(1) {
            return Ok(());
        }
        self.last = Instant::now();
        let open = open_at_servers()?;
        for laggard in self.all.iter_mut().filter(|laggard| laggard.cut.is_none()) {
            let is_open = match (laggard.stream.peer_addr(), laggard.stream.local_addr()) {
                (Ok(peer), Ok(local)) => open.contains(&(peer.port(), local.port())),
                // Without an address, the connection is closed at this end too.
                _ => false,
            };
            if !is_open {
                laggard.cut = Some(self.begin.elapsed());
            } else if laggard.reads {
                // If nothing is there yet, or the connection has ended, the next turn shows it.
                drop(laggard.stream.read(&mut [0; 100]));
            } else {
                laggard.stream.write_all(b"x").ok();
            }
        }
        Ok(())
    }

    fn are_cut(&self) -> bool {
        self.all.iter().all(|laggard| laggard.cut.is_some())
    }

    /// Whether all clients of a kind were cut, how many, and when.
    fn report(&self, reads: bool) -> (bool, String) {
        let of_kind: Vec<_> = self
            .all
            .iter()
            .filter(|laggard| laggard.reads == reads)
            .collect();
        let cut: Vec<Duration> = of_kind.iter().filter_map(|laggard| laggard.cut).collect();
        let seconds = |time: Option<&Duration>| time.map_or(0, Duration::as_secs);
        let count = cut.len();
        let of = of_kind.len();
        (
            count == of,
            format!(
                "{count} of {of}, after {} to {} s",
                seconds(cut.iter().min()),
                seconds(cut.iter().max())
            ),
        )
    }
}

/// The ports, own and other, of all connections of this machine that are open at their own end.
fn open_at_servers() -> Result<HashSet<(u16, u16)>, Failed> {
    const ESTABLISHED: &str = "01";
    let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let table = fs::read_to_string("/proc/net/tcp")?;
    let ends = table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let own = fields.next()?;
        let other = fields.next()?;
        let state = fields.next()?;
        (state == ESTABLISHED).then_some((port(own)?, port(other)?))
    });
    Ok(ends.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_one_of_the_values() {
        let mut values: Vec<Duration> = (1..=100).rev().map(Duration::from_millis).collect();
        assert_eq!(quantile(&mut values, 500), Duration::from_millis(51));
        assert_eq!(quantile(&mut values, 990), Duration::from_millis(100));
        assert_eq!(quantile(&mut [], 990), Duration::ZERO);
    }

    #[test]
    fn a_connection_is_open_until_its_other_end_is_closed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        let ends = (
            listener.local_addr().unwrap().port(),
            client.local_addr().unwrap().port(),
        );
        assert!(open_at_servers().unwrap().contains(&ends));
        drop(server);
        assert!(!open_at_servers().unwrap().contains(&ends));
    }
}
