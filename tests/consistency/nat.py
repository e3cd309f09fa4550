"""Runs real nodes behind NAT routers and one-way firewalls. Needs nftables.

Without names it runs every scenario. Times are printed, and checked only with --timed, because they depend on the load
of the machine.
"""

import os
import random
import shutil
import socket
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from client import BUCKET
from cluster import argument_parser, wait_until
from harness import expect, now
from homes import PORT, Home, LocalClient, Machine, block, entered, unblock, unplug
from network import Network

FOUND = f"gossip-cdn node --closed --listen 0.0.0.0:{PORT}"
MIB = 1 << 20
# Seconds from the loss of a relay until everything works again.
FAILOVER = 10


class Scenario:
    """The machines of one scenario. Its nodes end with it; after a failure their folder is kept."""

    def __init__(self, network, arguments):
        self._network, self._arguments, self._machines, self.key = network, arguments, [], None
        self._folder = tempfile.mkdtemp(prefix="nat-", dir=os.environ.get("TMPDIR", os.environ["TARGET"]))

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        for machine in self._machines:
            machine.kill()
        print(f"the logs and the data of the nodes are in {self._folder}") if error else shutil.rmtree(self._folder)

    def on(self, host):
        self._machines.append(Machine(host, self._arguments.binary, self._folder))
        return self._machines[-1]

    def server(self):
        return self.on(*self._network.add_hosts(1))

    def home(self, count=1):
        return Home(*self._network.add_hosts(1), count)

    def hidden(self):
        return self.on(*self.home().hosts)

    def form(self, founder, others, flags=""):
        """Creates a network with a bucket and a key for it. The others get only the command that `invite` prints."""
        founder.start(f"{FOUND} {flags}")
        for machine in others:
            machine.start(founder.output("invite"))
        self.prepare(founder, others)

    def prepare(self, founder, others):
        for machine in founder, *others:
            machine.wait_until_ready()
        wait_until("the bucket is created", lambda: founder.command("bucket", "make", BUCKET).returncode == 0)
        issued = founder.ask("POST", "/-/keys", {"may": ["read", "write"]})
        self.key = issued["id"], issued["secret"]
        wait_until("all nodes know the key", lambda: all(self.s3(machine, "HEAD").status == 200 for machine in others))

    def s3(self, machine, *request, timeout=30, **named):
        return LocalClient(machine.host, self.key, timeout).s3(*request, **named)

    def works(self, machines, timeout=30):
        """Whether an upload at each machine gets all its copies and is read at every one, and strong writes work."""

        def at(writer):
            key, body, create = random.randbytes(8).hex(), random.randbytes(300_000), {"if-none-match": "*"}
            created = (self.s3(writer, "PUT", key, body, create, timeout=timeout).status for _ in range(2))
            return (
                next(created) == 200
                and next(created) == 412
                and all(self.s3(reader, "GET", key, timeout=timeout).body == body for reader in machines)
                and writer.request("PUT", f"/{key}?copies={min(3, len(machines))}&timeout={timeout}", key, check=False).status == 201
            )

        with ThreadPoolExecutor(len(machines)) as threads:
            return all(threads.map(at, machines))

    def check(self, what, figure, is_met):
        print(f"  {what}: {figure}")
        expect(is_met or not self._arguments.timed, f"{what} misses its target")


def five_nodes(scenario):
    """Two servers and three homes, once every home has both servers as its relays."""
    servers, homes = [scenario.server() for _ in range(2)], [scenario.hidden() for _ in range(3)]
    scenario.form(servers[0], servers[1:] + homes)
    expect(scenario.works(servers + homes), "the network does not work although all its nodes are ready")
    wait_until("every home has two relays", lambda: all(len(home.relays()) == 2 for home in homes))
    ids = {server.status()["id"] for server in servers}
    has_settled = lambda voters: len(voters) == 3 and ids < set(voters)
    wait_until("both servers and one home vote", lambda: has_settled(servers[0].status()["epoch"]["voters"]))
    return servers, homes


def fail_over(scenario, remaining):
    lost = now()
    wait_until("everything works again", lambda: scenario.works(remaining, timeout=2))
    scenario.check("everything works again after", f"{now() - lost:.1f} s", now() - lost <= FAILOVER)


def killed_relay(scenario):
    """Three homes with the same private address, and two servers, of which the founder is killed."""
    servers, homes = five_nodes(scenario)
    wait_until("`members` shows the relays", lambda: servers[1].output("members").count("through a relay") == 3)
    diagnosis = homes[0].output("doctor")
    expect("through a relay" in diagnosis and "--advertise" not in diagnosis, diagnosis)
    # In an eventual bucket, the parts of an upload are forwarded to the node at which it began.
    homes[0].ask("PUT", "/-/buckets/eventual?consistency=eventual")
    s3 = lambda node, method, *body, **more: scenario.s3(node, method, "parts", *body, bucket="eventual", **more)
    upload = {"uploadId": s3(homes[0], "POST", query={"uploads": ""}).elements("UploadId")[0]}
    tag = s3(homes[1], "PUT", b"one part", query=upload | {"partNumber": 1}).headers["etag"]
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{tag}</ETag></Part></CompleteMultipartUpload>"
    s3(homes[2], "POST", parts, query=upload)
    expect(s3(servers[1], "GET").body == b"one part", "a multipart upload across homes has failed")
    servers[0].kill()
    fail_over(scenario, servers[1:] + homes)


def vanished_relay(scenario):
    """The same, but the relay that carries the most loses its link, so that connections through it hang."""
    servers, homes = five_nodes(scenario)
    servers.sort(key=lambda server: server.metric("relayed_bytes_total"))
    unplug(servers.pop().host)
    fail_over(scenario, servers + homes)


def new_address(scenario):
    """A home's router gets a new public address. Later the home's disk is lost, and it is restored from a backup."""
    servers, home = [scenario.server() for _ in range(2)], scenario.home()
    hidden = scenario.on(*home.hosts)
    scenario.form(servers[0], [servers[1], hidden])
    expect(scenario.works([*servers, hidden]), "the network does not work")
    home.change_address()
    fail_over(scenario, [*servers, hidden])

    hidden.output("backup", "saved")
    hidden.kill()
    shutil.rmtree(hidden.folder / "gossip-cdn-data")
    hidden.output("restore", "saved", "--data", f"gossip-cdn-data/node-{PORT}")
    hidden.start(servers[0].output("invite")).wait_until_ready()
    wait_until("the restored node works", lambda: scenario.works([*servers, hidden]))


def office(scenario):
    """Two hidden nodes in one office talk directly. `doctor` says that everything depends on the only server."""
    server, desks = scenario.server(), [scenario.on(host) for host in scenario.home(2).hosts]
    scenario.form(server, desks, "--space 2MB")
    # A node that its neighbour has called is ready at once, and takes a relay only after two failed callbacks.
    wait_until("both desks have a relay", lambda: all(desk.relays() for desk in desks))
    body = random.randbytes(8 * MIB)
    expect(scenario.s3(desks[0], "PUT", "large", body).status == 200, "the upload has failed")
    expect(scenario.s3(desks[1], "GET", "large").body == body, "the other desk cannot read it")
    expect(all(desk.relays() for desk in desks) and server.metric("relayed_bytes_total") < MIB, "it was relayed")
    expect("strong writes and new copies depend on it" in desks[0].output("doctor"), "`doctor` does not warn")
    server.kill()
    wait_until("`doctor` names the lost relay", lambda: "its relays do not answer" in desks[0].command("doctor").stdout)


def hidden_founder(scenario):
    """The founder is at home. The only reachable node is a guest's, and the founder's next node is in another home."""
    founder, guest, second = scenario.hidden().start(FOUND), scenario.server(), scenario.hidden()
    guest.start(founder.output("invite", "--owner", "ada"))
    wait_until("the guest logs why it cannot join", lambda: "gossip-cdn member introduce" in guest.log.read_text())
    diagnosis = guest.command("doctor")
    expect(diagnosis.returncode == 1 and "gossip-cdn member introduce" in diagnosis.stdout, diagnosis.stdout)
    founder.output("introduce", guest.url)
    wait_until("the founder has a relay", founder.relays)
    second.start(founder.output("invite"))
    scenario.prepare(founder, [second])
    wait_until("the homes work together", lambda: scenario.works([founder, second]))
    guest.output("doctor")

    server = scenario.server()
    server.start(founder.output("invite", "--at", server.url)).wait_until_ready()
    wait_until("the founder has both relays", lambda: len(founder.relays()) == 2)


def firewall(scenario):
    """A firewall appears at a running node, and stops the calls of all others. Later it is removed."""
    machines = [scenario.server() for _ in range(3)]
    scenario.form(machines[0], machines[1:])
    block(machines[2].host, [machine.host for machine in machines[:2]])
    # This ends the connections that the firewall would let go on.
    machines[2].kill()
    machines[2].start("gossip-cdn node").wait_until_ready()
    expect(machines[2].relays() and scenario.works(machines), "the node is ready, but does not work")
    unblock(machines[2].host)
    wait_until("the node gives up its relays", lambda: not machines[2].relays())


def open_network(scenario):
    """An open network has no relays. Its hidden node says so, and the advice of `doctor` works."""
    server, home = scenario.server(), scenario.home()
    hidden, start = scenario.on(*home.hosts), f"gossip-cdn node --no-bootstrap --open=local --listen 0.0.0.0:{PORT} --advertise"
    server.start(f"{start} {server.url} --found")
    hidden.start(f"{start} {hidden.url}").output("introduce", server.url)
    wait_until("the node finds itself unreachable", lambda: hidden.status()["reachability"] == "unreachable")
    answers = [hidden.request("GET", "/readyz", check=False), hidden.request("PUT", "/file", "bytes", check=False)]
    expect(all(answer.status == 503 and b"unreachable" in answer.body for answer in answers), answers)
    expect(len(server.status()["epoch"]["voters"]) == 1, "the unreachable node has a vote")
    for diagnosis in hidden.command("doctor"), server.command("doctor"):
        expect(diagnosis.returncode == 1 and "cannot connect to" in diagnosis.stdout, diagnosis.stdout)
    hidden.kill()
    hidden.start(f"{start} {home.forward_port()}").wait_until_ready()
    expect(hidden.request("PUT", "/file?copies=2", "bytes").status == 201, "the upload gets no second copy")
    wait_until("`doctor` is content", lambda: not any(machine.command("doctor").returncode for machine in (hidden, server)))


class Wiretap:
    """Stands in front of a relay, and records or alters what the relay copies. That is on the wire as it is."""

    def __init__(self, host):
        self.spliced, self.alters, self.altered, self.noticed = bytearray(), False, 0, 0
        self._host, self.url = host, f"http://{host.address}:{PORT + 1}"
        with entered(host):
            self._listener = socket.create_server((host.address, PORT + 1))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            member = self._listener.accept()[0]
            with entered(self._host), suppress(OSError):
                relay = socket.create_connection(("127.0.0.1", PORT))
                hello = member.recv(4096)
                relay.sendall(hello)
                for ends in (member, relay, False), (relay, member, b"gossip-cdn-relay" in hello):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, destination, is_tapped):
        """Taps what comes out of the relay, from the first record of the ends' own handshake on."""
        chunks, passed, is_altered = 0, None, False
        with suppress(OSError):
            while chunk := bytearray(source.recv(65536)):
                chunks += 1
                if is_tapped and passed is None and chunks > 1 and chunk.startswith(b"\x16\x03"):
                    passed = 0
                if passed is not None:
                    passed += len(chunk)
                    self.spliced += chunk
                    if self.alters and passed > 20_000 and len(chunk) > 1000 and not is_altered:
                        chunk[len(chunk) // 2] ^= 1
                        self.altered, is_altered = self.altered + 1, True
                destination.sendall(chunk)
        self.noticed += is_altered
        for end in source, destination:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def hostile_relay(scenario):
    """What a relay copies is recorded and then altered. The relay itself has no room for the files."""
    relay, homes = scenario.server(), [scenario.hidden() for _ in range(2)]
    tap, secret = Wiretap(relay.host), b"only for the two homes "
    scenario.form(relay, homes, f"--space 1MB --advertise {tap.url}")
    # Compression would hide the secret too, so most bytes are random.
    first, second = (b"".join(secret + random.randbytes(2300) for _ in range(1000)) for _ in range(2))
    expect(scenario.s3(homes[0], "PUT", "first", first).status == 200, "the upload has failed")
    expect(scenario.s3(homes[1], "GET", "first").body == first, "the other home cannot read it")
    expect(len(tap.spliced) > len(first), "the file has not passed the relay")
    expect(not any(text in tap.spliced for text in (secret, b"HTTP/1.1", b"/gossip/")), "the relay sees plain text")

    tap.alters = True
    status = scenario.s3(homes[0], "PUT", "second", second).status
    wait_until("the ends have closed every altered connection", lambda: tap.noticed == tap.altered > 0)
    tap.alters = False
    expect(homes[1].metric("block_bytes_wrong_total") == 0, "altered bytes have got past TLS")
    wait_until("uploads work again", lambda: scenario.s3(homes[0], "PUT", "second", second).status == 200)
    expect(scenario.s3(homes[1], "GET", "second").body == second, "the other home has wrong bytes")
    print(f"  {len(tap.spliced)} bytes were recorded, and {tap.altered} connections altered; that upload got {status}")


def main():
    plays = killed_relay, vanished_relay, new_address, office, hidden_founder, firewall, open_network, hostile_relay
    scenarios = {scenario.__name__: scenario for scenario in plays}
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help=", ".join(scenarios))
    parser.add_argument("--timed", action="store_true", help="fail if a time misses its target")
    arguments, network = parser.parse_args(), Network()
    if unknown := set(arguments.names) - set(scenarios):
        parser.error(f"there is no scenario {unknown.pop()}")
    for play in [scenarios[name] for name in arguments.names] or plays:
        began = now()
        print(f"{play.__name__}: {play.__doc__}")
        with Scenario(network, arguments) as scenario:
            play(scenario)
        print(f"  passed in {now() - began:.0f} s")


if __name__ == "__main__":
    main()
