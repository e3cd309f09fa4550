"""Hosts behind NAT routers and firewalls, made with nftables, and nodes that are started as their users start them.

Every home uses the same private addresses, as homes do. Its router drops what it did not expect, without an answer.
"""

import ctypes
import json
import os
import select
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from client import Client
from cluster import DEADLINE, Failure, wait_until
from network import Host, ip

PORT = 7701
CLONE_NEWNET = 0x40000000


def nft(host, rules):
    subprocess.run(host.command("nft", "-f", "-"), input=rules, text=True, check=True)


def limit_rate(host, rate):
    """Limits the link of a public host or a router in both directions. `rate` is written as for tc."""
    shaping = "root", "tbf", "rate", rate, "burst", "128k", "latency", "50ms"
    subprocess.run(["tc", "qdisc", "add", "dev", host.name, *shaping], check=True)
    subprocess.run(host.command("tc", "qdisc", "add", "dev", "eth0", *shaping), check=True)


def block(host, callers):
    """Makes a host drop new connections from these hosts. It can still connect to them."""
    sources = ", ".join(caller.address for caller in callers)
    rule = f"ip saddr {{ {sources} }} ct state new drop"
    nft(host, f"table ip firewall {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}")


def unblock(host):
    nft(host, "delete table ip firewall")


def unplug(host):
    """The host vanishes without closing any connection."""
    ip("link set eth0 down", options=["-netns", host.name])


@contextmanager
def entered(host):
    """Sockets that this thread opens meanwhile belong to the host."""

    def enter(file):
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter a network namespace")

    with open("/proc/thread-self/ns/net") as before, open(f"/run/netns/{host.name}") as inside:
        enter(inside)
        try:
            yield
        finally:
            enter(before)


class PrivateHost(Host):
    """A host in a home. Its base class would connect it to the public network."""

    def __init__(self, router, number):
        self.name, self.address = f"{router.name}-{number}", f"192.168.1.{number}"
        ip(f"netns add {self.name}")
        link = f"link add lan{number} up master lan type veth peer name eth0 netns {self.name}"
        ip(link, options=["-netns", router.name])
        inside = "link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"
        ip(*inside, "route add default via 192.168.1.1", options=["-netns", self.name])


class Home:
    """A public host that has become a NAT router, and the hosts behind it."""

    def __init__(self, router, count=1):
        self.router = router
        ip("link add lan up type bridge", "address add 192.168.1.1/24 dev lan", options=["-netns", router.name])
        with entered(router):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        nft(
            router,
            """table ip home {
                chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
                chain forwarded { type nat hook prerouting priority -100; }
                chain in { type filter hook input priority 0; iifname eth0 ct state new drop; }
            }""",
        )
        self.hosts = [PrivateHost(router, number) for number in range(2, 2 + count)]

    def change_address(self):
        """The provider gives the router another public address, so all connections through it die silently."""
        old, self.router.address = self.router.address, self.router.address + "0"
        route = f"route replace default via {old.removesuffix('2')}1"
        ip(f"address delete {old}/24 dev eth0", f"address add {self.router.address}/24 dev eth0", route, options=["-netns", self.router.name])

    def forward_port(self):
        """Forwards the router's port to the first host, and returns the URL under which that is reached now."""
        nft(self.router, f"add rule ip home forwarded iifname eth0 tcp dport {PORT} dnat to {self.hosts[0].address}")
        return f"http://{self.router.address}:{PORT}"


class LocalClient(Client):
    """A client on the host of a node."""

    def __init__(self, host, key, timeout=30):
        super().__init__(f"127.0.0.1:{PORT}", timeout, key)
        self._host = host

    def send(self, *arguments, **named):
        with entered(self._host):
            return super().send(*arguments, **named)


class Machine:
    """A host with a home folder, in which a user runs the program. Its node has the default port and data folder."""

    def __init__(self, host, binary, parent):
        self.host, self.binary, self.process = host, binary, None
        self.folder = Path(tempfile.mkdtemp(prefix=f"{host.name}-", dir=parent))
        self.url = f"http://{host.address}:{PORT}"
        self._where = {"cwd": self.folder, "env": {"PATH": os.environ["PATH"], "HOME": self.folder}, "text": True}

    def start(self, line):
        """Starts a node with a command line such as `invite` prints, and returns when the node listens."""
        echo, _, line = line.rpartition("|")
        with open(self.folder / "log", "a") as log:
            command = self.host.command(self.binary, *line.split()[1:])
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, **self._where)
        with self.process.stdin as piped:
            piped.write(echo.removeprefix("echo "))
        with self.process.stdout as output:
            if not (select.select([output], [], [], DEADLINE)[0] and output.readline()):
                raise Failure(f"the node at {self.host.name} did not start: {self.log()}")
        return self

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def log(self):
        return (self.folder / "log").read_text()

    def run(self, *words):
        return subprocess.run(self.host.command(self.binary, *words), capture_output=True, **self._where)

    def output(self, *words):
        ended = self.run(*words)
        if ended.returncode:
            raise Failure(f"{words} at {self.host.name} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def ask(self, method, path, body=None):
        """Calls the native API as the operator."""
        headers = {"accept": "application/json"} | ({"content-type": "application/json"} if body else {})
        for file in self.folder.glob("*/*/admin-key"):
            headers["authorization"] = f"Bearer {file.read_text().strip()}"
        return LocalClient(self.host, None).send(method, path, body and json.dumps(body), headers)

    def json(self, path):
        return json.loads(self.ask("GET", path).body)

    def relays(self):
        return next(member for member in self.json("/members")["members"] if member["self"]).get("relays", [])

    def metric(self, name):
        lines = self.ask("GET", "/metrics").body.decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"gossip_cdn_{name} "))

    def wait_until_ready(self):
        wait_until(f"{self.host.name} is ready", lambda: self.ask("GET", "/readyz?strong").status == 200)
        return self
