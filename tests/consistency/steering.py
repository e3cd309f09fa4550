"""Three nodes are the name servers of a domain, with Unbound between them and their clients.

    tests/consistency/run steering.py [--binary FILE] [PART...]

`tests/install traffic` installs what it needs. It prints how long the name servers take to notice each fault.
"""

import argparse
import contextlib
import ctypes
import ipaddress
import json
import os
import random
import re
import signal
import socket
import ssl
import struct
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
from harness import expect, now, wait_until
from internet import RESOLVER, Dns, dig
from network import CUT, Network, ip

DOMAIN, SITE = "cdn.example.org", "www.example.org"
ZONES = {"berlin": "52.5,13.4", "boston": "42.4,-71.1", "sydney": "-33.9,151.2"}
# Where the geographic database has the three clients: in Auckland, Paris and Toronto.
CLIENT_PLACES = (-36.8, 174.8), (48.9, 2.4), (43.7, -79.4)
PAGE = "the home page"
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_FOR_THREADS = 17, 0x4206, 0x4207, 0x40000000


def run(*command, **options):
    ended = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    expect(ended.returncode == 0, f"{command}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def query(name, kind=1, options=None):
    """A DNS query. With `options`, it has EDNS."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    edns = b"" if options is None else struct.pack("!xHHIH", 41, 4096, 0, len(options)) + options
    return struct.pack("!6H", 1, 0, 1, 0, 0, bool(edns)) + labels + struct.pack("!xHH", kind, 1) + edns


def geographic_database(places):
    """A file in the MaxMind DB format, with a latitude and a longitude for the /24 around each address."""

    def encode(value):
        if isinstance(value, dict):
            return bytes([0xE0 | len(value)]) + b"".join(encode(part) for pair in value.items() for part in pair)
        if isinstance(value, str):
            return bytes([0x40 | len(value)]) + value.encode()
        return b"\x68" + struct.pack("!d", value) if isinstance(value, float) else value

    leaves, data = {}, b""
    for address, (latitude, longitude) in places.items():
        leaves[f"{int(ipaddress.ip_address(address)):032b}"[:24]] = len(data)
        data += encode({"location": {"latitude": latitude, "longitude": longitude}})
    inner = sorted({bits[:length] for bits in leaves for length in range(24)})
    pointers = {bits: at for at, bits in enumerate(inner)} | {bits: len(inner) + 16 + at for bits, at in leaves.items()}
    tree = b"".join(struct.pack("!I", pointers.get(bits + bit, len(inner))) for bits in inner for bit in "01")
    numbers = {"binary_format_major_version": 2, "binary_format_minor_version": 0, "ip_version": 4, "record_size": 32}
    metadata = {name: bytes([0xA1, number]) for name, number in numbers.items()} | {
        "node_count": bytes([0xC1, len(inner)]), "build_epoch": b"\x01\x02\x01", "languages": b"\x00\x04",
        "database_type": "City", "description": {"en": "Test"},
    }
    return tree + bytes(16) + data + b"\xab\xcd\xefMaxMind.com" + encode(metadata)


class World:
    def __init__(self, binary):
        self.folder = harness.temporary_folder()
        self.network = Network()
        self.dns = Dns(self.folder)
        (self.folder / "resolv.conf").write_text(f"nameserver {RESOLVER}\n")
        run("mount", "--bind", self.folder / "resolv.conf", "/etc/resolv.conf")
        self.nodes = []
        for host, (zone, location) in zip(self.network.add_hosts(3), ZONES.items()):
            disk = Path("/run", zone)
            run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=300M", "disk", disk)
            flags = "--name", zone, "--zone", zone, "--location", location, "--dns", "0.0.0.0", "--workers", "2"
            place = {"listen": f"{host.address}:80", "host": host, "log": self.folder / f"{zone}.log"}
            self.nodes.append(harness.Node(binary, disk / "data", *flags, root_key=("root", "the-root-secret"), **place))
        self.clients = self.network.add_hosts(3)
        harness.make_equal(self.nodes)
        self.restart()
        self.first = self.nodes[0]
        (self.folder / "site").mkdir()
        (self.folder / "site/index.html").write_text(PAGE)
        self.first.output("publish", self.folder / "site", "www", "--domain", SITE)
        self.first.output("dns", "set", DOMAIN, "--ns", "ns1.example.org,ns2.example.org,ns3.example.org")
        self.await_answers(self.nodes, self.nodes)
        self.dns.publish(*self.missing_records())
        expect(re.search(r"(?m)^fine +dns ", said := self.first.command("doctor").stdout), said)

    def restart(self, *flags):
        for node in self.nodes:
            node.kill()
            node.start(*flags)
        for node in self.nodes:
            wait_until("it is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200, pause=0.2)
            wait_until("all vote", lambda: len(node.status()["epoch"]["voters"]) == 3, 120, 0.2)

    def missing_records(self):
        return re.findall(r"(?m)^ +(\S+\. (?:A|NS|CNAME) \S+)$", self.first.command("doctor").stdout)

    def await_answers(self, servers, named, client=None):
        wanted = sorted(node.host.address for node in named)
        for server in servers:
            wait_until(f"{server} names {wanted}", lambda: dig(server.host.address, DOMAIN, host=client) == wanted, pause=0.1)

    def resolved(self, client):
        """The numbers of the nodes that the resolver gives to a client."""
        found = dig(RESOLVER, SITE, host=client)
        return [number for number, node in enumerate(self.nodes) if node.host.address in found]

    def visit(self):
        client = self.clients[0]
        browser = "chromium", "--headless", "--no-sandbox", "--disable-background-networking", f"--user-data-dir={self.folder}/{now()}"
        for program in ("curl", "-fsS", "--max-time", "20"), (*browser, "--dump-dom"):
            said = run(*client.command(*program, f"http://{SITE}/"), env={"PATH": os.environ["PATH"], "HOME": self.folder})
            expect(PAGE in said, f"{program[0]} got {said}")


@contextlib.contextmanager
def unplugged(_, node):
    rules = f"to {node.host.address} blackhole", f"iif {node.host.name} blackhole"
    ip(*(f"rule add {rule}" for rule in rules))
    yield
    ip(*(f"rule delete {rule}" for rule in rules))


@contextlib.contextmanager
def switched_off(world, node):
    with unplugged(world, node):
        node.stop()
        yield
    node.start()


@contextlib.contextmanager
def frozen(_, node):
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def cut_off(world, node):
    heal = world.network.impair([(node.host, other.host) for other in world.nodes if other is not node], CUT)
    yield
    heal()


@contextlib.contextmanager
def full(_, node):
    filler = node.data.parent / "filler"
    subprocess.run(["cp", "/dev/zero", filler], capture_output=True)
    yield
    filler.unlink()


@contextlib.contextmanager
def workers_hanging(node):
    ptrace = ctypes.CDLL(None).ptrace
    names = {int(file.parent.name): file.read_text() for file in Path(f"/proc/{node.process.pid}/task").glob("*/comm")}
    # All event loops have the same name. The server starts its two workers just before its acceptor.
    acceptor = next(thread for thread in names if names[thread].startswith("actix-server"))
    workers = sorted(thread for thread in names if thread < acceptor and names[thread].startswith("actix-rt"))[-2:]
    for thread in workers:
        expect(ptrace(PTRACE_SEIZE, thread, None, None) == 0 == ptrace(PTRACE_INTERRUPT, thread, None, None), "cannot stop a thread")
        os.waitpid(thread, WAIT_FOR_THREADS)
    yield
    for thread in workers:
        ptrace(PTRACE_DETACH, thread, None, None)


def faults(world):
    *others, victim = world.nodes
    # Its clients know no other address, so they depend on the name servers.
    near = f"{world.clients[0].address[:-1]}0/24"
    world.first.output("dns", "set", DOMAIN, "--network", f"{near}=sydney")
    for fault in switched_off, frozen, unplugged, cut_off, full:
        world.await_answers(world.nodes, [victim], world.clients[0])
        world.dns.restart_resolver()
        expect(world.resolved(world.clients[0]) == [2], "the resolver has not cached the node")
        began = now()
        with fault(world, victim):
            world.await_answers(others, others)
            out = now() - began
            time.sleep(60 - out)
            world.visit()
            began = now()
        world.await_answers(others, world.nodes)
        print(f"  {fault.__name__}: out after {out:.1f} s, back after {now() - began:.1f} s")
    world.first.output("dns", "set", DOMAIN, "--remove", near)


def last_resorts(world):
    first, second, third = world.nodes
    with switched_off(world, second), switched_off(world, third):
        world.await_answers([first], [first])
        with full(world, first):
            world.await_answers([first], world.nodes)
    world.await_answers(world.nodes, world.nodes)
    with workers_hanging(first):
        world.await_answers(world.nodes, [second, third])
    world.await_answers(world.nodes, world.nodes)
    stopping = ThreadPoolExecutor().submit(third.stop, signal.SIGTERM)
    world.await_answers([first, second], [first, second])
    expect(harness.Connection(third.authority, 5).send("GET", "/", headers={"host": SITE}).status == 200, "it stopped too early")
    stopping.result()
    third.start()


def zones(world):
    ranges = [f"{client.address[:-1]}0/24" for client in world.clients]
    for near, order in zip(ranges, ["berlin", "boston", "sydney,berlin"]):
        world.first.output("dns", "set", DOMAIN, "--network", f"{near}={order}")
    for client, node in zip(world.clients, world.nodes):
        world.await_answers(world.nodes, [node], client)
    world.dns.restart_resolver()
    expect([world.resolved(client) for client in world.clients * 2] == [[0], [1], [2]] * 2, "the resolver mixes the networks")
    for down, wanted in (2, [[0], [1], [0]]), (0, [[1], [1], [2]]):
        with switched_off(world, world.nodes[down]):
            wait_until("the next zone takes over", lambda: [*map(world.resolved, world.clients)] == wanted, 90, 1)
        # A name server learns where a node is by probing it, so the restarted one needs all nodes for a moment.
        world.await_answers(world.nodes, world.nodes)
    world.first.output("dns", "set", DOMAIN, *(f"--remove={near}" for near in ranges))


def geography(world):
    database = world.folder / "cities.mmdb"
    database.write_bytes(geographic_database({client.address: place for client, place in zip(world.clients, CLIENT_PLACES)}))
    world.restart("--geo-database", database)
    world.await_answers(world.nodes, world.nodes)
    world.dns.restart_resolver()
    expect((found := [*map(world.resolved, world.clients)]) == [[2], [0], [1]], f"the clients got {found}")
    world.restart()


def zonemaster(world):
    said = run("zonemaster-cli", "--hints", world.dns.hints, "--no-ipv6", "--raw", "--level", "INFO", DOMAIN)
    print(*(f"  {line[:150]}\n" for line in said.splitlines() if re.search("WARNING|ERROR|CRITICAL", line)), sep="", end="")
    errors = [line for line in said.splitlines() if re.search(r"\b(ERROR|CRITICAL)\b", line) and "PRIVATE_NETWORK" not in line]
    expect("ARE_AUTHORITATIVE" in said and not errors, said)


def fuzz(world):
    server, before = world.first.host.address, world.first.metric("dns_queries_total")
    subnet = struct.pack("!HHHBB3B", 8, 7, 1, 24, 0, 10, 0, 3)
    seeds = [query(name, kind, more) for name in (DOMAIN, f"_acme-challenge.{DOMAIN}") for kind in (1, 16, 255) for more in (None, subnet)]
    generator = random.Random(1)
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        while world.first.metric("dns_queries_total") < before + 1_000_000:
            for number in range(20_000):
                packet = bytearray(generator.choice(seeds))
                for _ in range(generator.randint(1, 4)):
                    at = generator.randrange(len(packet) + 1)
                    packet[at : at + generator.choice([0, 1, 1, 1, 9])] = generator.randbytes(generator.choice([0, 1, 1, 1, 30]))
                sender.sendto(packet, (server, 53))
                if number % 1000 == 0:
                    with socket.create_connection((server, 53)) as stream:
                        stream.sendall(struct.pack("!H", len(packet)) + packet)
            expect(world.first.status()["jobs"]["name-server"] == "running", "the name server has crashed")
    world.await_answers([world.first], world.nodes, world.clients[0])
    # A response must come from the address that was asked, which the kernel would not choose here.
    second = f"{server[:-1]}3"
    run(*world.first.host.command("ip", "address", "add", f"{second}/24", "dev", "eth0"))
    expect(dig(second, DOMAIN, host=world.clients[0]) == dig(server, DOMAIN, "+tcp"), "a second address or TCP does not work")


def flood(world):
    world.first.output("dns", "set", DOMAIN, "--record", "*.large TXT" + f' "{"x" * 250}"' * 4)
    for node in world.nodes:
        wait_until("it has the record", lambda: "xxx" in str(dig(node.host.address, f"a.large.{DOMAIN}", "TXT")), pause=0.2)
    has_ended = threading.Event()

    def forge():
        """Sends the query with the largest answer to all name servers, from the resolver's own address."""
        sent = received = 0
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as victim:
            victim.bind((RESOLVER, 0))
            while not has_ended.wait(0.002):
                sent += sum(victim.sendto(query(f"a.large.{DOMAIN}", 16, b""), (node.host.address, 53)) for node in world.nodes * 3)
                with contextlib.suppress(BlockingIOError):
                    while True:
                        received += len(victim.recv(4096))
        return sent, received

    forging = ThreadPoolExecutor().submit(forge)
    time.sleep(10)
    world.dns.restart_resolver()
    answered = sum("xxx" in str(dig(RESOLVER, f"{number}.large.{DOMAIN}", "TXT", "+tries=3")) for number in range(100))
    has_ended.set()
    sent, received = forging.result()
    print(f"  {sent} bytes brought {received} back; the resolver answered {answered} of 100 new names")
    expect(received < sent and answered == 100, "the flood has worked")


def load(world):
    world.restart("--rate", "dns=0")
    world.await_answers(world.nodes, world.nodes)
    said = run("dnsperf", "-s", world.first.host.address, "-Q", "10100", "-q", "1000", "-b", "4096", input=f"{DOMAIN} A\n" * 606_000)
    print(*re.findall(r"(?m)^  (?:Queries|Run time|Average Latency).*", said), sep="\n")
    expect("NOERROR 606000 " in said, said)
    world.restart()


def wildcard(world):
    folder, name = world.folder, "*.preview.example.org"
    names = "-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{RESOLVER}", "-addext", "basicConstraints=CA:FALSE"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "pebble.key", "-out", "pebble.pem", *names, cwd=folder)
    settings = {"listenAddress": ":14000", "managementListenAddress": ":15000", "certificate": "pebble.pem", "privateKey": "pebble.key"}
    (folder / "pebble.json").write_text(json.dumps({"pebble": settings | {"certificateValidityPeriod": 60}}))
    variables = os.environ | {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    subprocess.Popen(["pebble", "-config", "pebble.json", "-dnsserver", f"{RESOLVER}:53"], cwd=folder, env=variables, stdout=subprocess.DEVNULL)
    root = run("curl", "-fsk", "--noproxy", "*", "--retry", "9", "--retry-connrefused", f"https://{RESOLVER}:15000/roots/0")
    context = ssl.create_default_context(cadata=root)

    def certificate(node, host):
        with contextlib.suppress(OSError), context.wrap_socket(socket.create_connection((node.host.address, 80)), server_hostname=host) as tls:
            return tls.getpeercert()

    world.first.output("site", "create", "shop", "--domain", "shop.example.org", "--domain", name)
    world.dns.publish(*(record for record in world.missing_records() if record.startswith("_acme-challenge.")))
    expect(dig(RESOLVER, "a.preview.example.org") == [] == dig(RESOLVER, "shop.example.org"), "the names point somewhere")
    *others, victim = world.nodes
    with switched_off(world, victim):
        for node in others:
            node.stop()
            node.environment["SSL_CERT_FILE"] = folder / "pebble.pem"
            node.start("--acme", "--acme-directory", f"https://{RESOLVER}:14000/dir")
        for host, subject in ("a.preview.example.org", name), ("shop.example.org", "shop.example.org"):
            issued = wait_until(f"{host} has a certificate", lambda: certificate(others[0], host), 120, 0.5)
            expect(issued["subjectAltName"] == (("DNS", subject),), issued)
            for node in others:
                wait_until("it is renewed", lambda: certificate(node, host) not in (None, issued), 120, 0.5)
    world.restart()


PARTS = {part.__name__: part for part in (faults, last_resorts, zones, geography, zonemaster, fuzz, flood, load, wildcard)}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=f"{os.environ['TARGET']}/daily/gossip-cdn")
    parser.add_argument("parts", nargs="*", default=PARTS, help=", ".join(PARTS))
    options = parser.parse_args()
    world = World(options.binary)
    try:
        for name in options.parts:
            print(name)
            world.await_answers(world.nodes, world.nodes)
            PARTS[name](world)
    except AssertionError:
        for node in world.nodes:
            print(f"The log of {node}:", *node.log.read_text().splitlines()[-12:], sep="\n")
        raise


if __name__ == "__main__":
    main()
