"""A node and BIND serve the same zone files, and must give the same answers: directly, and behind dnsmasq and Unbound.

    tests/consistency/run zones.py [--binary FILE] [--zones FOLDER]

The folder has a file `DOMAIN.zone` for each domain. `tests/install zones` installs what it needs.
"""

import argparse
import contextlib
import os
import signal
import subprocess
import threading
from pathlib import Path

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.zone
from dns.rdatatype import AAAA, CNAME, DNAME, DS, MX, NS, SOA, TXT, A

import harness
from harness import expect, wait_until

NODE, OTHER_NODE, BIND, CHILDREN = "10.53.0.1", "10.53.0.2", "10.53.0.3", "10.53.0.4"
# For each way of asking, the address that leads to the node, and the one that leads to BIND.
WAYS = {"directly": (NODE, BIND), "dnsmasq": ("10.53.1.1", "10.53.1.2"), "Unbound": ("10.53.2.1", "10.53.2.2")}
VISITED, OTHER_VISITED = "203.0.113.1", "203.0.113.2"


def run(*command, **options):
    ended = subprocess.run(command, capture_output=True, text=True, **options)
    expect(ended.returncode == 0, f"{command}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def add_address(address):
    run("ip", "address", "replace", address, "dev", "lo")


def ask(server, name, kind, timeout=20):
    """The response, or `None` if there is none."""
    with contextlib.suppress(OSError, dns.exception.Timeout):
        return dns.query.udp_with_fallback(dns.message.make_query(name, kind, use_edns=0), server, timeout)[0]


def data(server, name, kind="A"):
    """The data of all records in the answer."""
    response = ask(server, name, kind, 1)
    return sorted(str(record) for records in response.answer for record in records) if response else []


class Servers(contextlib.ExitStack):
    """Other people's servers, which run until the end of a `with` block."""

    def __init__(self):
        super().__init__()
        self.folder = harness.temporary_folder()

    def _start(self, address, *command):
        add_address(address)
        with open(self.folder / "log", "a") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)

    def _write(self, name, text):
        (self.folder / name).write_text(text)
        return self.folder / name

    def bind(self, addresses, zones):
        """Serves zones, which are texts by their domains."""
        config = f"""options {{
            directory "{self.folder}"; pid-file none; session-keyfile none; recursion no; notify no; dnssec-validation no;
            listen-on {{ {"; ".join(addresses)}; }}; listen-on-v6 {{ none; }};
            minimal-responses yes; check-names primary ignore; }};
            controls {{ }};"""
        for number, (domain, text) in enumerate(zones.items()):
            config += f'zone "{domain}" {{ type primary; file "{self._write(f"{addresses[0]}-{number}", text)}"; }};\n'
        for address in addresses:
            add_address(address)
        self._start(addresses[0], "named", "-g", "-n", "1", "-c", self._write(f"{addresses[0]}.conf", config))
        for domain in zones:
            wait_until(f"BIND serves {domain}; see {self.folder}/log", lambda: data(addresses[0], domain, SOA), pause=0.1)

    def dnsmasq(self, address, domain, server):
        options = "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces", f"--listen-address={address}"
        self._start(address, "dnsmasq", "--no-daemon", *options, f"--server=/{domain}/{server}")
        wait_until("dnsmasq answers", lambda: data(address, domain, SOA), pause=0.1)

    def unbound(self, address, domain, server):
        config = f"""server:
            username: ""
            pidfile: ""
            chroot: ""
            use-syslog: no
            interface: {address}
            access-control: 0.0.0.0/0 allow
            do-ip6: no
            module-config: iterator
            local-zone: "{domain}." transparent
            stub-zone:
            name: "{domain}."
            stub-addr: {server}
            stub-zone:
            name: "."
            stub-addr: {CHILDREN}
            """
        self._start(address, "unbound", "-d", "-c", self._write(f"{address}.conf", config))
        wait_until("Unbound answers", lambda: data(address, domain, SOA), pause=0.1)


def as_bind_reads(domain, file):
    text = run("named-compilezone", "-q", "-i", "none", "-k", "ignore", "-o", "-", domain, file)
    return dns.zone.from_text(text, f"{domain}.", relativize=False)


def children_of(zone):
    """The addresses of the delegations' name servers, and a zone for each delegation and for the root."""
    start = "$TTL 60\n@ SOA ns.invalid. hostmaster.invalid. 1 1d 2h 4w 60\n"
    addresses, zones = {CHILDREN}, {".": start + "@ NS ns.invalid.\nns.invalid. A " + CHILDREN + "\n"}
    for name, servers in zone.iterate_rdatasets(NS):
        if name == zone.origin:
            continue
        zones[str(name)] = start + "* A 198.51.100.1\n"
        for server in servers:
            zones[str(name)] += f"@ NS {server}\n"
            glue = server.target.is_subdomain(zone.origin) and zone.get_rdataset(server.target, A) or []
            addresses.update(map(str, glue))
            if server.target.is_subdomain(name):
                zones[str(name)] += "".join(f"{server} A {address}\n" for address in glue)
    return sorted(addresses), zones


def questions_about(zone):
    """Each record, common types at each name and its ancestors, and names below them."""
    questions = {(name, records.rdtype) for name, records in zone.iterate_rdatasets()}
    names = set(zone.nodes)
    for name in zone.nodes:
        while name != zone.origin:
            names.add(name := name.parent())
    for owner, _, dname in zone.iterate_rdatas(DNAME):
        names.update(name.relativize(dname.target) + owner for name in zone.nodes if name.is_subdomain(dname.target))
    for name in names:
        questions.update((name, kind) for kind in (A, AAAA, CNAME, DS, MX, NS, TXT))
        questions.update((dns.name.from_text(labels, name), A) for labels in ("absent", "two.absent"))
    # This name has the challenges of certificate authorities.
    challenges = dns.name.from_text("_acme-challenge", zone.origin)
    return sorted(question for question in questions if not question[0].is_subdomain(challenges))


def summary(response, way, any_ttl):
    """What must be the same. `any_ttl` has the names and types whose TTL may differ."""
    expect(response, f"no response {way}")
    sections = [response.answer]
    if way != "Unbound" and any(records.rdtype == NS for records in response.authority):
        # Only the glue below a delegation is required (RFC 9471).
        glue = [records for records in response.additional if records.name.is_subdomain(response.authority[0].name)]
        sections += response.authority, glue
    lines = [dns.rcode.to_text(response.rcode())]
    if way == "directly":
        lines += dns.flags.to_text(response.flags), any(records.rdtype == SOA for records in response.authority)
    for section in sections:
        has_ttl = lambda records: way == "directly" and (records.name, records.rdtype) not in any_ttl
        lines.append({(records.name, has_ttl(records) and records.ttl, record) for records in section for record in records})
    return lines


def compare(node, file):
    """Returns the number of differences."""
    domain = file.stem
    zone = as_bind_reads(domain, file)
    applied = node.command("dns", "apply", domain, file)
    expect(applied.returncode == 0, applied.stderr)
    warnings = [line for line in applied.stderr.splitlines() if "warning" in line]

    # BIND reads the same records in what the node shows, and applying that changes nothing.
    shown = node.data.with_name("shown.zone")
    shown.write_text(node.output("dns", "show", domain))
    records = lambda zone: {(name, record) for name, _, record in zone.iterate_rdatas()}
    expect(not (lost := records(as_bind_reads(domain, shown)) ^ records(zone)), f"`dns show` differs in {lost}")
    node.output("dns", "apply", domain, shown)
    expect(node.output("dns", "show", domain) == shown.read_text(), "the zone has changed")

    text = file.read_text(errors="replace")
    if not zone.get_rdataset(zone.origin, A) and not zone.get_rdataset(zone.origin, AAAA):
        text += f"\n{domain}. 30 A {VISITED}\n"
    # Where the TTLs of one name and type differ, BIND takes the first, and the node the lowest.
    any_ttl = {(zone.origin, NS)}
    if any("gets the TTL" in warning for warning in warnings):
        own = dns.zone.from_text(shown.read_text(), relativize=False)
        any_ttl |= {(name, lowest.rdtype) for name, lowest in own.iterate_rdatasets() if lowest.ttl < zone[name].get_rdataset(1, lowest.rdtype).ttl}

    wait_until("the node serves the zone", lambda: data(NODE, domain, SOA), pause=0.1)
    questions, differences = questions_about(zone), 0
    with Servers() as servers:
        servers.bind([BIND], {domain: text})
        servers.bind(*children_of(zone))
        for side, server in enumerate(WAYS["directly"]):
            servers.dnsmasq(WAYS["dnsmasq"][side], domain, server)
            servers.unbound(WAYS["Unbound"][side], domain, server)
        for way, addresses in WAYS.items():
            for name, kind in questions:
                ours, theirs = (ask(address, name, kind) for address in addresses)
                if summary(ours, way, any_ttl) != summary(theirs, way, any_ttl):
                    differences += 1
                    print(f"{way}, the node says\n{ours}\nand BIND says\n{theirs}\n")
    delegations = sum(name != zone.origin for name, _ in zone.iterate_rdatasets(NS))
    print(f"{domain}: {len(records(zone))} records, {delegations} delegations, {len(questions)} questions, {differences} differences")
    print("".join(f"  {warning}\n" for warning in warnings), end="")
    node.output("dns", "rm", domain)
    return differences


def signed_zone(node):
    folder, file = harness.temporary_folder(), Path(__file__).with_name("zones") / "example.com.zone"
    node.output("dns", "apply", "example.com", file)
    before = node.output("dns", "show", "example.com")
    run("dnssec-keygen", "-a", "ECDSAP256SHA256", "example.com", cwd=folder)
    run("dnssec-signzone", "-S", "-z", "-P", "-o", "example.com", "-f", "signed", file, cwd=folder)
    line = next(number for number, text in enumerate((folder / "signed").read_text().splitlines(), 1) if "RRSIG" in text)
    said = node.command("dns", "apply", "example.com", folder / "signed").stderr
    expect(f"line {line}: RRSIG belongs to a signed zone" in said, said)
    expect(node.output("dns", "show", "example.com") == before, "the zone has changed")
    print("a signed zone is refused:", said.strip())


def steered_names(node):
    both = [VISITED, OTHER_VISITED]
    (site := harness.temporary_folder()).joinpath("index.html").write_text("a page")
    node.output("publish", site, "www", "--domain", "www.cdn.example")
    node.output("host", "add", "s3.cdn.example")
    large = "large TXT" + f' "{"x" * 250}"' * 8
    node.output("dns", "set", "cdn.example", "--ns", "ns.example.net", "--record", "alias CNAME www", "--record", large)
    for server in NODE, OTHER_NODE:
        for name, expected in {"www": both, "s3": both, "photos.s3": both, "files": [VISITED], "my.photos.files": [VISITED]}.items():
            wait_until(f"{server} steers {name}", lambda: data(server, f"{name}.cdn.example") == expected, pause=0.1)
    expect(data(NODE, "large.cdn.example", TXT)[0].count("x") == 2000, "a large record is cut")

    with Servers() as servers:
        servers.dnsmasq(resolver := WAYS["dnsmasq"][0], "cdn.example", NODE)
        for name in "www", "alias", "www":
            expect(data(resolver, f"{name}.cdn.example")[:2] == both, f"{name} has no address behind dnsmasq")

    for zones, expected in ("near,far", [[VISITED], []]), ("far,near", [[OTHER_VISITED], ["2001:db8::2"]]):
        node.output("dns", "set", "cdn.example", "--network", f"10.0.0.0/8={zones}")
        wait_until(f"both families follow {zones}", lambda: [data(NODE, "www.cdn.example", kind) for kind in (A, AAAA)] == expected, pause=0.1)
    problems = str(node.ask("GET", "/-/dns/delegation"))
    expect("the zone far has IPv6, but clients that are sent to near" in problems, problems)
    print("aliases, the API's names and both families are steered")


def restarts(node, other):
    """The node restarts while the other hangs, so that its first probes wait."""
    codes, has_ended = [], threading.Event()

    def keep_asking():
        while not has_ended.wait(0.01):
            if response := ask(NODE, "www.cdn.example", A, 0.2):
                codes.append(dns.rcode.to_text(response.rcode()) if response.answer else f"{response}")

    other.process.send_signal(signal.SIGSTOP)
    threading.Thread(target=keep_asking, daemon=True).start()
    for _ in range(5):
        node.stop()
        before = len(codes)
        node.start()
        wait_until("it answers again", lambda: len(codes) > before + 20)
    has_ended.set()
    expect(set(codes) == {"NOERROR"}, set(codes))
    print(f"all {len(codes)} responses around five restarts have an address")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path(os.environ["TARGET"], "debug/gossip-cdn"))
    parser.add_argument("--zones", type=Path, default=Path(__file__).with_name("zones"))
    arguments = parser.parse_args()
    binary = arguments.binary.resolve()
    files = sorted(arguments.zones.resolve().glob("*.zone"))
    expect(files, f"{arguments.zones} has no file DOMAIN.zone")

    run("ip", "link", "set", "lo", "up")
    folder, nodes = harness.temporary_folder(), []
    for address, *flags in (
        (NODE, "--zone", "near", "--public-address", VISITED, "--host", "files.cdn.example"),
        (OTHER_NODE, "--zone", "far", "--public-address", OTHER_VISITED, "--public-address", "2001:db8::2"),
    ):
        add_address(address)
        place = {"listen": f"{address}:80", "log": folder / f"{address}.log", "root_key": ("root", "the-root-secret")}
        nodes.append(harness.Node(binary, folder / address, *flags, "--dns", address, "--rate", "dns=0", **place))
    harness.make_equal(nodes)
    for node in nodes:
        node.start()
    for node in nodes:
        wait_until("it is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200, pause=0.2)

    # With one node in the answers, BIND can be given the same address for the domain itself.
    nodes[0].output("dns", "withhold", other_id := nodes[1].status()["id"])
    differences = sum(compare(nodes[0], file) for file in files)
    expect(differences == 0, f"{differences} answers differ")
    nodes[0].output("dns", "withhold", other_id, "--undo")
    signed_zone(nodes[0])
    steered_names(nodes[0])
    restarts(*nodes)


if __name__ == "__main__":
    main()
