"""DNS for tests in network namespaces: a root, the domains `org` and `example.org`, and a real resolver.

NSD serves the zones, and Unbound resolves. They get further addresses of this process's network namespace.
"""

import re
import subprocess

from harness import wait_until

RESOLVER = "10.53.0.53"
# The two addresses of each zone's servers.
ZONES = {".": ["10.53.1.1", "10.53.1.2"], "org.": ["10.53.2.1", "10.53.2.2"], "example.org.": ["10.53.3.1", "10.53.3.2"]}


def dig(server, *words, host=None):
    """The data of the answer's records, in order."""
    command = ["dig", "+short", "+tries=1", "+timeout=5", f"@{server}", *words]
    return sorted(subprocess.run(host.command(*command) if host else command, capture_output=True, text=True).stdout.splitlines())


def addresses(server, name):
    """The response code, which is `None` without a response, and the IPv4 addresses in the answer."""
    command = ["dig", "+noall", "+comments", "+answer", "+tries=1", "+timeout=5", f"@{server}", name]
    output = subprocess.run(command, capture_output=True, text=True).stdout
    code = re.search(r"status: (\w+)", output)
    return code and code[1], re.findall(r"\sIN\s+A\s+(\S+)", output)


def delegation(zone):
    names = [f"{letter}.servers.{zone.lstrip('.')}" for letter in "ab"]
    return [line for name, address in zip(names, ZONES[zone]) for line in (f"{zone} 3600 NS {name}", f"{name} 3600 A {address}")]


class Dns:
    """`records` are the lines of `example.org` that its owner has entered at the provider."""

    def __init__(self, folder):
        self.folder = folder
        self.records = []
        self.hints = folder / "root.hints"
        self.hints.write_text("\n".join(delegation(".")) + "\n")
        self._servers = {}
        for address in [RESOLVER, *sum(ZONES.values(), [])]:
            subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
        self._serve(".", delegation("org."))
        self._serve("org.", delegation("example.org."))
        self.publish()

    def publish(self, *records):
        """Replaces all records of the names in these lines. The resolver forgets what it has cached."""
        names = {line.split()[0] for line in records}
        self.records = [line for line in self.records if line.split()[0] not in names] + [*records]
        self._serve("example.org.", self.records)
        self.restart_resolver()

    def restart_resolver(self):
        self._start("resolver", "unbound", f"""
            interface: {RESOLVER}
            outgoing-interface: {RESOLVER}
            access-control: 0.0.0.0/0 allow
            do-ip6: no
            use-syslog: no
            root-hints: {self.hints}
            module-config: "subnetcache iterator"
            send-client-subnet: 0.0.0.0/0
            """)
        wait_until("the resolver works", lambda: dig(RESOLVER, "a.servers.example.org") == ZONES["example.org."][:1], pause=0.1)

    def _serve(self, zone, records):
        file = self.folder / f"{zone}zone"
        lines = ["$TTL 300", "@ SOA a.servers hostmaster 1 86400 7200 3600000 300", *delegation(zone), *records]
        file.write_text("\n".join(lines) + "\n")
        self._start(zone, "nsd", f"""
            ip-address: {ZONES[zone][0]}
            ip-address: {ZONES[zone][1]}
            database: ""
            xfrdfile: ""
            xfrdir: {self.folder}
            zonelistfile: {file}.list
            remote-control:
            control-enable: no
            zone:
            name: {zone}
            zonefile: {file}
            """)
        wait_until(f"{zone} is served", lambda: "hostmaster" in str(dig(ZONES[zone][0], zone, "SOA")), pause=0.1)

    def _start(self, name, program, settings):
        if before := self._servers.get(name):
            before.terminate()
            before.wait()
        config = self.folder / f"{name}.conf"
        config.write_text(f'server:\nusername: ""\npidfile: ""\n{settings}')
        with open(self.folder / "dns.log", "a") as log:
            self._servers[name] = subprocess.Popen([program, "-d", "-c", config], stdout=log, stderr=log)
