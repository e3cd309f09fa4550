//! A simulated process: the program's tasks, which all see the host of their machine.

use std::ffi::OsString;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::host::{self, Host};
use gossip_cdn_platform::process::Output;
use parking_lot::Mutex;
use tokio::runtime::UnhandledPanic;
use tokio::sync::{Notify, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

use crate::host::Simulated;
use crate::turns::{self, block_on};
use crate::{Machine, arguments, folders};

/// The numbers of two signals, as an exit status has them.
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// How often the tasks of a process may run while no time passes. A task that wakes itself without
/// end would keep a real processor busy, and here it would stop the clock.
const MAX_RUNS_AT_ONCE: u32 = 10_000;

/// The program that all processes of a world run.
#[derive(Debug, Clone, Copy)]
pub struct Program {
    /// Returns the definition of its command line.
    pub definition: fn() -> clap::Command,
    /// Runs it with that definition and its arguments, and returns its exit code.
    pub run: fn(clap::Command, Vec<OsString>) -> LocalBoxFuture<'static, i32>,
}

/// How a process is started.
#[derive(Debug, Default)]
pub struct Launch {
    /// Its arguments, without the name of the program.
    pub arguments: Vec<OsString>,
    /// Its whole environment.
    pub variables: Vec<(OsString, OsString)>,
    /// Its standard input.
    pub input: Vec<u8>,
    /// The folders in which it keeps files open. They stay as they are when it ends.
    pub folders: Vec<PathBuf>,
    /// A file that gets a copy of its standard error.
    pub log: Option<File>,
}

/// What can be sent to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Ends it at once.
    Kill,
    /// Asks it to end.
    Terminate,
    /// Pauses it. Its listeners still take connections.
    Stop,
    /// Lets it continue after a pause.
    Continue,
}

/// What the test and the tasks of a process share.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) launch: Launch,
    machine_name: Arc<str>,
    progress: Mutex<Progress>,
    /// Is notified when the process has printed or ended.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    is_paused: bool,
    /// Set as soon as it must not run any more.
    status: Option<ExitStatus>,
    /// Whether it has changed a file. Otherwise its folders may be those of another process.
    has_written: bool,
    /// Whether its tasks are gone.
    has_ended: bool,
    /// Whether it has ever asked for stop signals. Otherwise such a signal ends it.
    handles_signals: bool,
    signal_waiters: Vec<oneshot::Sender<()>>,
    /// Wakes the task that runs it.
    supervisor: Option<Waker>,
}

impl State {
    pub(crate) fn new(machine: &Machine, launch: Launch) -> Arc<Self> {
        Arc::new(Self {
            launch,
            machine_name: Arc::clone(&machine.name),
            progress: Mutex::default(),
            changed: Notify::new(),
        })
    }

    pub(crate) fn on_write(&self) {
        self.progress.lock().has_written = true;
    }

    pub(crate) fn next_stop_signal(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut progress = self.progress.lock();
        progress.handles_signals = true;
        progress.signal_waiters.push(sender);
        receiver
    }

    /// Lets the world run until `find` finds something.
    fn wait_for<T>(&self, find: impl Fn(&Progress) -> Option<T>) -> T {
        loop {
            if let Some(found) = find(&self.progress.lock()) {
                return found;
            }
            block_on(self.changed.notified());
        }
    }

    /// Runs the tasks of the process, unless it is paused. Is ready once the process must end.
    fn poll_tasks(&self, tasks: &mut LocalSet, context: &mut Context<'_>) -> Poll<()> {
        let mut progress = self.progress.lock();
        progress.supervisor = Some(context.waker().clone());
        let may_run = progress.status.is_none() && !progress.is_paused;
        drop(progress);

        if may_run {
            // The tasks can end only after the main one, which has then set the status.
            let _is_empty = Pin::new(tasks).poll(context);
        }
        match self.progress.lock().status {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        }
    }
}

/// Writes to a standard stream of a process.
pub(crate) struct Printer {
    pub(crate) process: Arc<State>,
    pub(crate) output: Output,
}

impl Write for Printer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let process = &self.process;
        let mut progress = process.progress.lock();
        if progress.status.is_some() {
            // Only destructors still run, which a real process would not.
            return Ok(bytes.len());
        }
        match self.output {
            Output::Standard => progress.stdout.extend(bytes),
            Output::Error => {
                if progress.stderr.last().is_none_or(|last| *last == b'\n') {
                    eprint!("{:>12} ", process.machine_name);
                }
                eprint!("{}", String::from_utf8_lossy(bytes));
                progress.stderr.extend(bytes);
                if let Some(mut log) = process.launch.log.as_ref() {
                    log.write_all(bytes)?;
                }
            }
        }
        process.changed.notify_waiters();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The tasks of a process. Their destructors see its host too.
struct Tasks {
    set: LocalSet,
    host: Rc<dyn Host>,
}

impl Drop for Tasks {
    fn drop(&mut self) {
        let _host = host::enter(Rc::clone(&self.host));
        drop(std::mem::take(&mut self.set));
    }
}

/// Runs a process until it ends, and then removes its tasks without letting them tidy up.
async fn supervise(program: Program, state: Arc<State>, host: Simulated) {
    let mut tasks = Tasks {
        set: LocalSet::new(),
        host: Rc::new(host),
    };
    tasks.set.unhandled_panic(UnhandledPanic::ShutdownRuntime);
    let own_state = Arc::clone(&state);
    tasks.set.spawn_local(async move {
        let launch = &own_state.launch;
        let definition = arguments::with_variables((program.definition)(), &launch.variables);
        let mut arguments = vec![definition.get_name().into()];
        arguments.extend_from_slice(&launch.arguments);
        let code = (program.run)(definition, arguments).await;
        let mut progress = own_state.progress.lock();
        progress.status = Some(ExitStatus::from_raw(code << 8));
    });

    let mut last_run = Instant::now();
    let mut runs = 0;
    poll_fn(|context| {
        if last_run != Instant::now() {
            last_run = Instant::now();
            runs = 0;
        }
        runs += 1;
        assert!(runs < MAX_RUNS_AT_ONCE, "{} spins", state.machine_name);

        let _host = host::enter(Rc::clone(&tasks.host));
        state.poll_tasks(&mut tasks.set, context)
    })
    .await;

    if state.progress.lock().has_written {
        folders::preserve(&state.launch.folders, || drop(tasks));
    } else {
        drop(tasks);
    }
    state.progress.lock().has_ended = true;
    state.changed.notify_waiters();
}

/// A process in the world of the test. It is killed when this is dropped.
#[derive(Debug)]
pub struct Process(Arc<State>);

impl Process {
    /// Starts the world's program on `machine`. It runs when the test next waits.
    pub fn start(machine: &Machine, launch: Launch) -> Self {
        let world = turns::world().expect("simulated processes exist only in virtual time");
        let state = State::new(machine, launch);
        let host = Simulated::new(&world, machine.clone(), Arc::clone(&state));
        let program = world.program;
        let supervised = Arc::clone(&state);
        world.submit(move || drop(spawn_local(supervise(program, supervised, host))));
        Self(state)
    }

    /// Sends a signal, which takes effect before the process runs again.
    pub fn signal(&self, signal: Signal) {
        let mut progress = self.0.progress.lock();
        match signal {
            Signal::Terminate if progress.handles_signals => {
                for waiter in progress.signal_waiters.drain(..) {
                    waiter.send(()).ok();
                }
            }
            Signal::Terminate => {
                progress.status.get_or_insert(ExitStatus::from_raw(SIGTERM));
            }
            Signal::Kill => {
                progress.status.get_or_insert(ExitStatus::from_raw(SIGKILL));
            }
            Signal::Stop => progress.is_paused = true,
            Signal::Continue => progress.is_paused = false,
        }
        if let Some(supervisor) = progress.supervisor.take() {
            supervisor.wake();
        }
    }

    /// Returns its exit status, if it has ended.
    pub fn try_wait(&self) -> Option<ExitStatus> {
        let progress = self.0.progress.lock();
        progress.status.filter(|_| progress.has_ended)
    }

    /// Waits until it has ended.
    pub fn wait(&self) -> ExitStatus {
        self.0
            .wait_for(|progress| progress.status.filter(|_| progress.has_ended))
    }

    /// Waits for the first line of its standard output. If it ends without one, returns what it has
    /// printed.
    pub fn first_line(&self) -> String {
        self.0.wait_for(|progress| {
            let text = String::from_utf8_lossy(&progress.stdout);
            match text.split_once('\n') {
                Some((line, _)) => Some(line.to_owned()),
                None => progress.has_ended.then(|| text.into_owned()),
            }
        })
    }

    /// Returns what it has written to its standard output so far.
    pub fn stdout(&self) -> Vec<u8> {
        self.0.progress.lock().stdout.clone()
    }

    /// Returns what it has written to its standard error so far, which includes its log.
    pub fn stderr(&self) -> Vec<u8> {
        self.0.progress.lock().stderr.clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::Kill);
        if crate::is_virtual() && !std::thread::panicking() {
            self.wait();
        }
    }
}
