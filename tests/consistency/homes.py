"""Hosts behind NAT routers and firewalls, made with nftables, and nodes that are started as their users start them.

Every home uses the same private addresses, as homes do. Its router drops what it did not expect, without an answer.
"""

import ctypes
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from client import Client
from cluster import wait_until
from harness import Node
from network import Host, ip

PORT = 7701
CLONE_NEWNET = 0x40000000


def nft(host, rules):
    subprocess.run(host.command("nft", "-f", "-"), input=rules, text=True, check=True)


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


class Machine(Node):
    """A host with a home folder, in which a user runs the program. Its node has the default port and data folder."""

    timeout = 30

    def __init__(self, host, binary, parent):
        self.folder = Path(tempfile.mkdtemp(prefix=f"{host.name}-", dir=parent))
        data = self.folder / f"gossip-cdn-data/node-{PORT}"
        super().__init__(binary, data, listen=f"127.0.0.1:{PORT}", host=host, log=self.folder / "log")
        self.environment["HOME"] = self.folder

    def __str__(self):
        return f"the node at {self.host.name}"

    @property
    def url(self):
        """The URL for other hosts. The user connects on loopback."""
        return f"http://{self.host.address}:{PORT}"

    def start(self, line):
        """Starts the node with a command line such as `invite` prints."""
        echo, _, line = line.rpartition("|")
        self.launch(line.split()[1:], input=echo.removeprefix("echo "), cwd=self.folder)
        return self

    def request(self, *arguments, **named):
        with entered(self.host):
            return super().request(*arguments, **named)

    def command(self, *words):
        """The user names neither the node nor a key."""
        line = self.host.command(self.binary, *words)
        return subprocess.run(line, capture_output=True, text=True, cwd=self.folder, env=self.environment)

    def relays(self):
        return next(member for member in self.ask("GET", "/-/members")["members"] if member["self"]).get("relays", [])

    def wait_until_ready(self):
        wait_until(f"{self.host.name} is ready", lambda: self.request("GET", "/readyz?strong", check=False).status == 200)
        return self
