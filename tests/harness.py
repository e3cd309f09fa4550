"""Starts real nodes for the tests and benchmarks in Python, asks them, and waits for them.

It needs only the standard library. A suite's `run` script puts this folder on the PYTHONPATH.

1. A node has only the environment variables that it is given, so a key in the caller's shell cannot lock it.
2. A node keeps its address when it is started again.
3. Nodes that still run are killed when the script exits.
"""

import atexit
import contextlib
import http.client
import itertools
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

# In place of an HTTP status: there was no connection, or no complete answer came.
NOT_SENT, NO_ANSWER = "not sent", "no answer"
# Seconds that a node may take to start or to stop. A start with a million objects checks their indexes.
PROCESS_DEADLINE = 180
_START = time.monotonic()
# Scripts that run at the same time begin far from each other. `cluster/src/ports.rs` uses the ports above these.
_PORTS = (16_000 + offset % 8_000 for offset in itertools.count(os.getpid() * 1_237))
_PORTS_LOCK = threading.Lock()


def now():
    """Seconds since the start of the run."""
    return time.monotonic() - _START


class Failure(AssertionError):
    """The nodes did not do what they must."""


def expect(claim, otherwise):
    if not claim:
        raise Failure(otherwise)


def wait_until(what, probe, seconds=60, pause=0.005):
    """Returns the first result of `probe` that is true. It sleeps for `pause` seconds between two calls."""
    deadline = now() + seconds
    while not (result := probe()):
        expect(now() <= deadline, f"waited {seconds} s in vain until {what}")
        time.sleep(pause)
    return result


def free_port():
    """A port that the system gives to no socket that asks for any, so it stays free while its server is down."""
    with _PORTS_LOCK:
        for port in itertools.islice(_PORTS, 8_000):
            with contextlib.suppress(OSError), socket.create_server(("", port)):
                return port
    raise Failure("no port is free")


def free_address():
    """A free port on loopback, as `HOST:PORT`."""
    return f"127.0.0.1:{free_port()}"


def block_size(length):
    """The size of the block in a file of that length. Above 1 MiB, 64 bytes of tree follow for each 16 KiB but the last."""
    return length if length <= 1 << 20 else length - (length - 1) // (16384 + 64) * 64


def stored_size(length):
    """The size of the block that has that many random bytes. Encryption adds a tag of 16 bytes to each 16,368."""
    return length + 16 * -(-length // 16_368) if os.environ.get("ENCRYPTION") else length


def block_in(file):
    """The bytes of the block in that file, without its Merkle tree."""
    content = file.read_bytes()
    return content[: block_size(len(content))]


def peak_mib(process):
    """The most memory that a process has had, or `None` if it has ended and is not yet waited for."""
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    return found and int(found[1]) / 1024


def fake_clock(**settings):
    """The environment in which libfaketime changes only the wall clock of a program, as these variables tell it."""
    folders = [*Path("/usr").glob("lib*/faketime"), *Path("/usr").glob("lib/*/faketime")]
    expect(folders, "wrong clocks need libfaketime; install it and run this again")
    return {
        "LD_PRELOAD": str(folders[0] / "libfaketimeMT.so.1"),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # By default, libfaketime 0.9.10 ends a timed wait on the monotonic clock at once. The background threads of
        # jemalloc 5.4 wait on that clock, and would keep every core busy.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        **settings,
    }


class Answer(NamedTuple):
    status: int | str
    headers: dict = {}
    body: bytes = b""

    def elements(self, name):
        """The contents of all XML elements with this name."""
        return re.findall(f"<{name}>(.*?)</{name}>", self.body.decode(errors="replace"), re.DOTALL)


class Connection:
    """Sends each request exactly once. A failure of the network is a status, and the next request connects again."""

    def __init__(self, authority, timeout):
        self.authority = authority
        self._connection = http.client.HTTPConnection(authority, timeout=timeout)

    def send(self, method, target, body=None, headers=(), streams=False):
        """With `streams`, the body of the answer is a file, from which the caller reads."""
        try:
            if not self._connection.sock:
                self._connection.connect()
        except OSError:
            return Answer(NOT_SENT)
        try:
            self._connection.request(method, target, body, dict(headers))
            response = self._connection.getresponse()
            return Answer(response.status, response.headers, response if streams else response.read())
        except (OSError, http.client.HTTPException):
            self.close()
            return Answer(NO_ANSWER)

    def close(self):
        self._connection.close()


class Node:
    """A node with the data folder `data`. It does not run until `start` is called.

    - `flags` are those of every start.
    - `root_key` is an id and a secret. It locks the node.
    - `host` is a network namespace to run in, as `consistency/network.py` makes them.
    - `log` is a file to which the node's log is appended. Without one it goes to standard error.
    - `role` is the subcommand: `node` or `bootstrap`.

    `process` is `None` while the node is stopped. `binary`, `flags` and `environment` may be changed between starts.
    """

    # Seconds that the node may take to answer the operator.
    timeout = 60
    # The value of `--listen`, if it is not the address at which the node is reached.
    listen = None

    def __init__(self, binary, data, *flags, listen=None, root_key=None, host=None, log=None, role="node"):
        self.binary = binary
        self.data = data
        self.flags = [*flags]
        self.authority = listen or free_address()
        self.root_key = root_key
        self.host = host
        self.log = log
        self.role = role
        self.runtime_folder = data.with_name(f"{data.name}.run")
        self.environment = {"PATH": os.environ["PATH"], "HOME": data.parent, "RUNTIME_DIRECTORY": self.runtime_folder}
        self.environment.update(self._key_variables())
        self.process = None
        atexit.register(self.kill)

    def __str__(self):
        return f"the node at {self.url}"

    @property
    def url(self):
        return f"http://{self.authority}"

    def start(self, *flags):
        """Returns the node when it listens, which may be before it is ready. These flags are for this start only."""
        printed = self.launch([self.role, "--listen", self.listen or self.authority, "--data", self.data, *self.flags, *flags])
        self.authority = self.authority if self.listen else printed
        return self

    def launch(self, arguments, input="", cwd=None):
        """Starts the node with exactly these arguments and this standard input. Returns the address that it prints."""
        command = self.host.command(self.binary, *arguments) if self.host else [self.binary, *arguments]
        log = self.log and open(self.log, "a")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
        self.process = subprocess.Popen(command, **pipes, text=True, cwd=cwd, env=self.environment)
        if log:
            log.close()
        with self.process.stdin as piped:
            piped.write(input)
        with self.process.stdout as output:
            line = output.readline() if select.select([output], [], [], PROCESS_DEADLINE)[0] else ""
        if not line.startswith("listening on "):
            raise Failure(f"{self} did not start\n{self.log.read_text()[-2000:] if self.log else ''}")
        return line.split()[2].removeprefix("http://")

    def stop(self, how=signal.SIGKILL):
        """Ends the node with a signal. It must still be running, and exit with 0 unless it is killed."""
        self.check_alive()
        process, self.process = self.process, None
        process.send_signal(how)
        try:
            code = process.wait(PROCESS_DEADLINE)
        finally:
            process.kill()
        expect(code == (-how if how == signal.SIGKILL else 0), f"{self} ended with {code} after {how.name}")

    def kill(self):
        """Ends the node if it runs, and checks nothing."""
        process, self.process = self.process, None
        if process:
            process.kill()
            process.wait()

    def destroy(self):
        """Kills the node, and removes its data."""
        self.stop()
        shutil.rmtree(self.data)

    def check_alive(self):
        process = self.process
        if process and process.poll() is not None:
            raise Failure(f"{self} ended by itself with {process.returncode}")

    def admin_key(self):
        """The id and the secret in the data folder or in their plain copy, or `None` if the node is open."""
        file = self.data / "admin-key"
        if file.exists() and not file.read_bytes().startswith(b"admin-"):
            file = self.runtime_folder / "admin-key"
        return tuple(file.read_text().strip().split(":", 1)) if file.exists() else None

    def request(self, method, path, body=None, check=True):
        """Calls the native API as the operator, with a body of JSON. With `check`, the answer must be a success."""
        self.check_alive()
        headers = {"accept": "application/json"}
        if body:
            headers["content-type"] = "application/json"
        if key := self.admin_key() or self.root_key:
            headers["authorization"] = "Bearer " + ":".join(key)
        connection = Connection(self.authority, self.timeout)
        answer = connection.send(method, path, body and json.dumps(body), headers)
        connection.close()
        if check and answer.status not in range(200, 300):
            raise Failure(f"{self} answered {method} {path} with {answer.status} {answer.body}")
        return answer

    def ask(self, method, path, body=None):
        """The JSON that a successful request returns, or `None` if the answer is empty."""
        return json.loads(self.request(method, path, body).body or "null")

    def status(self):
        return self.ask("GET", "/-/status")

    def metric(self, name):
        """The value of a metric without labels. `name` lacks the prefix `gossip_cdn_`."""
        text = self.request("GET", "/metrics").body.decode()
        return float(re.search(f"^gossip_cdn_{name} (.*)$", text, re.MULTILINE)[1])

    def command(self, *words, **variables):
        """Runs the command line against the node as the operator, with these further environment variables."""
        environment = {"HOME": self.data.parent, **self._key_variables(), **variables}
        return subprocess.run([self.binary, *words, "--node", self.url], capture_output=True, text=True, env=environment)

    def output(self, *words, **variables):
        """What a successful command prints."""
        ended = self.command(*words, **variables)
        expect(ended.returncode == 0, f"{words} at {self} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def encrypt_if_asked(self):
        """Makes encryption the default of the network, if the variable `ENCRYPTION` is set."""
        if os.environ.get("ENCRYPTION"):
            file = self.data.with_name(f"{self.data.name}.toml")
            file.write_text("encryption = true\n")
            wait_until("encryption is the default", lambda: self.command("apply", file).returncode == 0, pause=0.2)

    def settings_for(self, *newcomers):
        """The environment variables with which these nodes join this one, as `gossip-cdn secret` prints them."""
        return dict(line.split("=", 1) for line in self.output("secret", *(node.authority for node in newcomers)).splitlines())

    def _key_variables(self):
        return dict(zip(["GOSSIP_CDN_ROOT_KEY", "GOSSIP_CDN_ROOT_SECRET"], self.root_key or ()))


def make_equal(nodes, peers=None):
    """Gives the nodes a new network secret and the same list of peers, which by default has their own addresses."""
    secret = subprocess.run([nodes[0].binary, "secret", "--new"], capture_output=True, text=True, check=True).stdout.strip()
    peers = peers or [node.authority for node in nodes]
    for node in nodes:
        node.environment |= {"GOSSIP_CDN_SECRET": secret, "GOSSIP_CDN_PEERS": ",".join(peers) if len(peers) > 1 else ""}


def start_open_network(binary, folder, count):
    """Returns a bootstrap node, and a list of open nodes that find each other through it."""
    bootstrap = Node(binary, folder / "bootstrap", log=folder / "bootstrap.log", role="bootstrap").start()
    flags = "--bootstrap", bootstrap.url, "--log", "warn"
    nodes = []
    for number in range(1, count + 1):
        # The bootstrap node would take ten seconds to name a founder.
        found = ["--found"] if number == 1 else []
        nodes.append(Node(binary, folder / f"node-{number}", *flags, *found, log=folder / f"node-{number}.log").start())
    return bootstrap, nodes


def temporary_folder():
    """A folder that is removed when the script ends, after the nodes in it are killed.

    From now on SIGTERM ends the script as Ctrl-C does, because Python would otherwise exit without cleaning up.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    return folder


def build(kind):
    """Builds the node with cargo, and returns its path. `kind` is `debug`, `daily` or `release`."""
    repository = Path(__file__).resolve().parents[1]
    command = ["build", "--locked"] if kind == "debug" else [f"build-{kind}"]
    subprocess.run(["cargo", *command], cwd=repository, check=True)
    return repository / os.environ.get("CARGO_TARGET_DIR", "target") / kind / "gossip-cdn"
