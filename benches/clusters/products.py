"""Starts the products that are compared. Each server has a host of its own, and each cluster an empty bucket."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from client import BUCKET, KEY, SECRET, Client
from cluster import Cluster, wait_until

# Garage demands this form. The key opens only data that is removed after the turn.
PEER_KEY = "GK" + "1" * 24, "2" * 64


def du(*folders):
    return int(subprocess.run(["du", "-scB1", *folders], capture_output=True).stdout.split()[-2])


class Product:
    """A cluster that keeps `copies` copies of each object. `authorities` are the S3 addresses of its servers."""

    key = PEER_KEY

    def __init__(self, hosts, copies, options):
        self.hosts, self.copies, self.options, self.processes = hosts, copies, options, []
        self.folder = Path(tempfile.mkdtemp(prefix="compare-", dir=os.environ.get("TMPDIR", os.environ["TARGET"])))

    def __enter__(self):
        self.start()
        wait_until(f"{self.name} has its bucket", lambda: all(self.client(at).s3("HEAD").status == 200 for at in self.authorities))
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()
        shutil.rmtree(self.folder)

    def spawn(self, host, *command, **variables):
        with open(self.folder / f"{host.name}.log", "a") as log:
            self.processes.append(subprocess.Popen(host.command(*command), stdout=log, stderr=log, env=os.environ | variables))

    def client(self, authority):
        return Client(authority, 30, self.key)

    def await_copies(self, count):
        """Waits until `count` objects have all their copies. A peer counts as done with its last answer, in its favour."""

    def await_bytes(self, size):
        """The same for objects of so many bytes in all."""

    def await_object(self, key, servers=None):
        """Waits until the first so many servers can read an object. Those of new peers sometimes fail for a while."""
        serves = lambda authority: self.client(authority).s3("GET", key, headers={"range": "bytes=-1"}).status == 206
        wait_until(f"{self.name} serves {key}", lambda: all(map(serves, self.authorities[:servers])))

    def await_repair(self):
        """Waits until all objects have their copies or shards."""

    def disk_bytes(self):
        """What the folders of all servers take, with all metadata."""
        return du(*(self.folder / host.name for host in self.hosts))

    def empty_caches(self):
        """The next read of an erasure-coded object needs its shards."""

    def kill(self, server):
        self.processes[server].kill()


class Garage(Product):
    name = "Garage"
    promise = "bytes and metadata are synced on 2 disks (both fsync settings on); a third copy may follow"
    # With fsync, Garage writes faster with SQLite than with its default, LMDB.
    engine = "sqlite"

    def start(self):
        self.authorities = [f"{host.address}:3900" for host in self.hosts]
        for host in self.hosts:
            self.settings_of(host).write_text(self.settings(host))
            self.spawn(host, "garage", "-c", self.settings_of(host), "server", RUST_LOG="warn")
        first, *others = self.hosts
        ids = [wait_until("Garage runs", lambda: self.ask(host, "status") and self.ask(host, "node", "id", "-q")) for host in self.hosts]
        steps = [(host, "node", "connect", ids[0]) for host in others]
        steps += [(first, "layout", "assign", "-z", f"zone{number}", "-c", "1T", id[:16]) for number, id in enumerate(ids)]
        steps += [(first, "layout", "apply", "--version", "1"), (first, "key", "import", "--yes", *self.key)]
        steps += [(first, "bucket", "create", BUCKET), (first, "bucket", "allow", "--read", "--write", "--key", self.key[0], BUCKET)]
        for step in steps:
            wait_until(f"Garage accepts {step[1:3]}", lambda: self.ask(*step))

    def settings_of(self, host):
        return self.folder / f"{host.name}.toml"

    def settings(self, host):
        return f"""
            metadata_dir = "{self.folder}/{host.name}/metadata"
            data_dir = "{self.folder}/{host.name}/data"
            db_engine = "{self.engine}"
            metadata_fsync = true
            data_fsync = true
            replication_factor = {self.copies}
            rpc_bind_addr = "{host.address}:3901"
            rpc_public_addr = "{host.address}:3901"
            rpc_secret = "{self.key[1]}"
            [s3_api]
            s3_region = "us-east-1"
            api_bind_addr = "{host.address}:3900"
        """

    def ask(self, host, *words):
        """The output of a command, or `None` if it fails."""
        ended = subprocess.run(host.command("garage", "-c", self.settings_of(host), *words), capture_output=True, text=True)
        return (ended.stdout.strip() or "done") if ended.returncode == 0 else None


class GarageForReads(Garage):
    engine = "lmdb"


class Minio(Product):
    name = "MinIO"
    promise = "2 parity shards; at least 3 of 4 servers, or 4 of 6, have synced their shard"

    def start(self):
        self.authorities = [f"{host.address}:9000" for host in self.hosts]
        drives = [f"http://{authority}{self.folder}/{host.name}" for host, authority in zip(self.hosts, self.authorities)]
        # MinIO refuses drives on the system's disk unless it runs in CI.
        variables = {"MINIO_ROOT_USER": self.key[0], "MINIO_ROOT_PASSWORD": self.key[1], "MINIO_BROWSER": "off", "CI": "true"}
        if len(drives) > 1:
            variables["MINIO_STORAGE_CLASS_STANDARD"] = "EC:2"
        for host in self.hosts:
            self.spawn(host, "minio", "server", "--quiet", *(drives if len(drives) > 1 else [self.folder / host.name]), **variables)
        wait_until("MinIO runs", lambda: self.client(self.authorities[0]).s3("PUT").status in (200, 409))
        # It accepts writes before its servers have found all drives. This says whether each server could be spared.
        is_spare = lambda authority: self.client(authority).send("GET", "/minio/health/cluster?maintenance=true").status == 200
        wait_until("MinIO has all its drives", lambda: len(drives) == 1 or all(map(is_spare, self.authorities)))


class Nodes(Product):
    name = "Gossip CDN"
    promise = "the bytes are synced on 2 disks, and the record on a majority of the voters (a strong bucket)"
    key = KEY, SECRET

    def start(self):
        self.cluster = Cluster(self.hosts, self.binary()).__enter__()
        self.nodes, self.authorities = self.cluster.nodes, [node.authority for node in self.cluster.nodes]
        if len(self.nodes) > self.copies:
            self.nodes[0].output("settings", f"copies={self.copies}")
            wait_until("the setting has spread", lambda: all(f"copies={self.copies}" in node.output("settings") for node in self.nodes))

    def binary(self):
        return self.options.binary

    def __exit__(self, *error):
        self.cluster.__exit__(*error)
        super().__exit__(*error)

    def await_repair(self):
        self.cluster.await_repair()

    def disk_bytes(self):
        """Without the cache, which makes way for files."""
        self.await_repair()
        return du(*(node.data for node in self.nodes)) - sum(node.placement()["cached_bytes"] for node in self.nodes)

    def processor_seconds(self):
        fields = [Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split() for node in self.nodes]
        return sum(int(row[11]) + int(row[12]) for row in fields) / os.sysconf("SC_CLK_TCK")

    def kill(self, server):
        self.nodes[server].stop()

    def await_copies(self, count):
        kept = lambda: sum(node.placement()["kept"] for node in self.cluster.running())
        wait_until("exactly the right copies are kept", lambda: kept() == count * self.copies)

    def await_bytes(self, size):
        kept = lambda: sum(node.placement()["kept_bytes"] for node in self.cluster.running())
        wait_until("all copies are kept", lambda: kept() >= size * self.copies)


class CodedNodes(Nodes):
    name = "Gossip CDN with 4+2"

    def start(self):
        super().start()
        self.cluster.set_code("4+2")

    def empty_caches(self):
        self.cluster.empty_caches()


class Baseline(Nodes):
    name = "baseline"

    def binary(self):
        return self.options.baseline
