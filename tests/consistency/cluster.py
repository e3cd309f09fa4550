"""Real nodes with default settings, locked by a root key, each on a host of its own."""

import argparse
import json
import os
import re
import select
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from client import KEY, SECRET, Client, now

# How long anything may take that must happen eventually. A dead voter alone keeps its vote for a minute.
DEADLINE = 180


class Failure(SystemExit):
    """The nodes did not do what they must. Unless it is caught, it ends the run with its message."""


def expect(claim, otherwise):
    if not claim:
        raise Failure(otherwise)


def wait_until(what, probe):
    """Returns the first result of `probe` that is true."""
    deadline = now() + DEADLINE
    while not (result := probe()):
        if now() > deadline:
            raise Failure(f"waited {DEADLINE} s in vain until {what}")
        time.sleep(0.1)
    return result


def program(path):
    if not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"{path} is not a program; build it with cargo, or name another one")
    return path


def argument_parser(description, build):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    default = f"{os.environ['TARGET']}/{build}/gossip-cdn"
    parser.add_argument("--binary", type=program, default=default, help=f"the node (default: the {build} build)")
    return parser


def _libfaketime():
    for pattern in "lib*/faketime/libfaketimeMT.so.1", "lib/*/faketime/libfaketimeMT.so.1":
        for library in Path("/usr").glob(pattern):
            return library
    raise SystemExit("wrong clocks need libfaketime; install it and run this again")


class Node:
    credentials = {"GOSSIP_CDN_ROOT_KEY": KEY, "GOSSIP_CDN_ROOT_SECRET": SECRET}
    bearer = f"{KEY}:{SECRET}"

    def __init__(self, number, host, binary, folder, has_fake_clock=False):
        self.number, self.host, self.binary, self.authority = number, host, binary, f"{host.address}:7701"
        self.data, self.log, self._clock = (folder / f"node{number}{suffix}" for suffix in ("", ".log", ".clock"))
        self.process, self.is_paused = None, False
        # The flags of every start.
        self.flags = []
        self._environment = {"PATH": os.environ["PATH"], "HOME": folder, **self.credentials}
        if has_fake_clock:
            self.set_clock(0)
            self._environment |= {"LD_PRELOAD": _libfaketime(), "FAKETIME_TIMESTAMP_FILE": self._clock}
            self._environment |= {"FAKETIME_CACHE_DURATION": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}

    def use_small_disk(self, mib):
        """Call it before the first start. The folder is a link to the disk, so that the cluster can remove it."""
        disk = tempfile.mkdtemp(dir="/run")
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", disk], check=True)
        self.data.symlink_to(disk)

    def start(self, *flags):
        """Returns when the node listens, which may be before it is ready."""
        command = self.host.command(self.binary, "node", "--listen", self.authority, "--data", self.data, *self.flags, *flags)
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=self._environment)
        with self.process.stdout as output:
            if not (select.select([output], [], [], DEADLINE)[0] and output.readline()):
                raise Failure(f"node {self.number} did not start")

    def stop(self, how=signal.SIGKILL):
        self.check_alive()
        process, self.process = self.process, None
        process.send_signal(how)
        if process.wait(DEADLINE) != (-how if how == signal.SIGKILL else 0):
            raise Failure(f"node {self.number} ended with {process.returncode} after {how.name}")

    def check_alive(self):
        if self.process and self.process.poll() is not None:
            raise Failure(f"node {self.number} ended by itself with {self.process.returncode}")

    def destroy(self):
        self.stop()
        shutil.rmtree(self.data)

    def set_paused(self, is_paused):
        self.is_paused = is_paused
        self.process.send_signal(signal.SIGSTOP if is_paused else signal.SIGCONT)

    def set_clock(self, offset):
        """When libfaketime next reads its file, the node's wall clock jumps to so many seconds after the true time."""
        draft = self._clock.with_suffix(".draft")
        draft.write_text(f"{offset:+}\n")
        draft.replace(self._clock)

    def client(self, timeout=30):
        return Client(self.authority, timeout)

    def ask(self, method, path):
        """Calls the native API as the operator."""
        self.check_alive()
        headers = {"accept": "application/json", "authorization": f"Bearer {self.bearer}"}
        answer = self.client().send(method, path, headers=headers)
        if answer.status not in (200, 201, 204):
            raise Failure(f"node {self.number} answered {method} {path} with {answer.status} {answer.body}")
        return answer

    def status(self):
        return json.loads(self.ask("GET", "/status").body)

    def placement(self):
        return json.loads(self.ask("GET", "/-/placement").body)

    def metric(self, name):
        return float(re.search(f"^{name} (.*)$", self.ask("GET", "/metrics").body.decode(), re.MULTILINE)[1])

    def received_bytes(self):
        """All bytes that the node's host has received from the network."""
        return int(re.search(r"eth0: *(\d+)", Path(f"/proc/{self.process.pid}/net/dev").read_text())[1])

    def state_of(self, member):
        """What this node thinks of the member with that id."""
        members = json.loads(self.ask("GET", "/members").body)["members"]
        return next((known["state"] for known in members if known["id"] == member), None)

    def command(self, *words, **variables):
        """Runs the command line as the operator, with these further environment variables."""
        line = [self.binary, *words, "--node", f"http://{self.authority}"]
        return subprocess.run(line, capture_output=True, text=True, env={"HOME": self.data.parent, **self.credentials, **variables})

    def output(self, *words, **variables):
        ended = self.command(*words, **variables)
        expect(ended.returncode == 0, f"{words} at node {self.number} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def invite(self):
        return json.loads(self.ask("POST", f"/invitations?nodes=1000&seconds={30 * 86400}").body)["invitation"]

    def has_repaired(self):
        metrics = self.ask("GET", "/metrics").body.decode()
        return len(re.findall("^gossip_cdn_payloads_(?:open|short|wanted) 0$", metrics, re.MULTILINE)) == 3


class Cluster:
    """One node on each host. All of them vote, and the bucket exists. After a failure their folder is kept."""

    def __init__(self, hosts, binary, has_fake_clocks=False):
        self.folder = Path(tempfile.mkdtemp(prefix="consistency-", dir=os.environ.get("TMPDIR", os.environ["TARGET"])))
        self.nodes = [Node(number, host, binary, self.folder, has_fake_clocks) for number, host in enumerate(hosts)]

    def __enter__(self):
        first, *others = self.nodes
        first.start()
        for node in others:
            node.start("--join", f"http://{first.authority}")
        wait_until("all nodes vote", self.is_whole)
        # Only the first node can invite, and its disk may be destroyed.
        self.invitation = first.invite()
        wait_until("the bucket is created", lambda: first.client().s3("PUT").status == 200)
        wait_until("all nodes know the bucket", lambda: all(node.client().s3("HEAD").status == 200 for node in others))
        return self

    def __exit__(self, error, *_):
        for process in (node.process for node in self.nodes if node.process):
            process.kill()
            process.wait()
        if error:
            print(f"the logs and the data of the nodes are in {self.folder}")
        else:
            shutil.rmtree(self.folder)

    def running(self):
        return [node for node in self.nodes if node.process and not node.is_paused]

    def is_whole(self):
        """Whether all nodes see each other, and agree that they and no others are the voters."""
        statuses = [node.status() for node in self.nodes]
        ids = {status["id"] for status in statuses}
        return all(
            status["epoch"] and set(status["epoch"]["voters"]) == ids and status["live_members"] == len(ids)
            for status in statuses
        )

    def coordinator(self):
        """A running node that considers itself the coordinator, or `None`."""
        statuses = ((node, node.status()) for node in self.running())
        return next((node for node, status in statuses if (status["epoch"] or {}).get("coordinator") == status["id"]), None)
