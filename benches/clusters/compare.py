"""Compares networks of nodes with clusters of Garage and MinIO.

Each scenario has several rounds. In a round, every product gets a turn with a new cluster, and the
order is reversed from round to round. The table shows the medians, and the median ratio of the
nodes' figure to each peer's. All settings are defaults, except for those in products.py and
peer_servers.py. The client is beside one server. Every answer is checked, and a failed request ends
the run.
"""

import inspect
import itertools
import random
import signal
from collections import defaultdict
from contextlib import contextmanager
from statistics import median

from client import BUCKET
from cluster import argument_parser, program, wait_until
from harness import now
from load import GIB, KIB, MIB, PART, Load, tcp_seconds
from network import Network
from products import Baseline, CodedNodes, Garage, GarageForReads, Minio, Nodes, du
from samples import samples

# Seconds for a round trip between two distant servers.
DISTANCE = 0.05
LARGE = 2 * GIB
SCENARIOS = {}


def scenario(*products):
    """Registers a function that takes a `Turn`, and yields the names and values of its figures."""
    return lambda play: SCENARIOS.setdefault(play.__name__, (play, products))


class Turn:
    def __init__(self, product, network, options):
        self.product, self.network, self.options = product, network, options
        self.is_ours = issubclass(product, Nodes)

    @contextmanager
    def cluster(self, servers, copies, is_distant=False):
        # MinIO needs four servers to survive the loss of one.
        hosts = self.network.add_hosts(4 if self.product is Minio and servers == 3 else servers)
        if is_distant:
            self.separate(hosts)
        with self.product(hosts, copies, self.options) as cluster:
            yield cluster

    def separate(self, hosts):
        self.network.impair(list(itertools.combinations(hosts, 2)), DISTANCE / 2)


def files(name, count, size):
    return {f"{name}/{number}": size for number in range(count)}


def uploads(cluster, where, loads):
    """The rate of each load until all its copies are on disk."""
    Load(cluster).run(Load.put, files("warm", 64, 100 * KIB))
    stored = 64
    for name, count, size in loads:
        seconds, began, stored = (
            Load(cluster).run(Load.put, files(name, count, size)),
            now(),
            stored + count,
        )
        cluster.await_copies(stored)
        yield (
            f"{where}: files of {name} with all copies, a second",
            count / (seconds + now() - began),
        )


@scenario(Nodes, Garage, Minio)
def nearby(turn):
    """three copies, 32 clients, no delay"""
    with turn.cluster(3, copies=3) as cluster:
        yield from uploads(
            cluster,
            "no delay",
            [("4KiB", 600, 4 * KIB), ("100KiB", 400, 100 * KIB), ("1MiB", 128, MIB)],
        )


@scenario(Nodes, Garage, Minio)
def distant(turn):
    """three copies, 32 clients, 50 ms between the servers"""
    with turn.cluster(3, copies=3, is_distant=True) as cluster:
        yield from uploads(cluster, "50 ms", [("100KiB", 600, 100 * KIB), ("1MiB", 200, MIB)])


@scenario(Nodes, Minio)
def small_distant(turn):
    """three copies, 50 ms between the servers; PUT of 4 KiB until its answer"""
    with turn.cluster(3, copies=3, is_distant=True) as cluster:
        load = Load(cluster)
        load.run(Load.put, files("warm", 640, 4 * KIB))
        yield (
            "50 ms, one client: ms",
            1000 * load.run(Load.put, files("alone", 40, 4 * KIB), 1) / 40,
        )
        yield "50 ms, 4 clients: a second", 160 / load.run(Load.put, files("few", 160, 4 * KIB), 4)
        yield (
            "50 ms, 32 clients: a second",
            1280 / load.run(Load.put, files("together", 1280, 4 * KIB)),
        )


@scenario(Nodes)
def small_cost(turn):
    """three copies, 32 clients spread over all nodes; PUT of 4 KiB until all copies exist"""
    for servers in 3, 15:
        with turn.cluster(servers, copies=3) as cluster:
            load = Load(cluster, server=None)
            load.run(Load.put, files("warm", 1000, 4 * KIB))
            cluster.await_copies(1000)
            before = cluster.processor_seconds()
            load.run(Load.put, files("small", 3000, 4 * KIB))
            cluster.await_copies(4000)
            yield (
                f"{servers} nodes: processor time of all, ms",
                1000 * (cluster.processor_seconds() - before) / 3000,
            )


@scenario(Nodes)
def repair(turn):
    """three nodes, two copies, 50 ms; a fourth node joins, and then another one is destroyed and
    forgotten
    """
    for name, count, size in ("100KiB", 2400, 100 * KIB), ("1MiB", 600, MIB):
        with turn.cluster(3, copies=2) as cluster:
            Load(cluster).run(Load.put, files(name, count, size))
            cluster.await_copies(count)
            (host,) = turn.network.add_hosts(1)
            turn.separate([*cluster.hosts, host])
            began, newcomer, seen = now(), cluster.cluster.add_node(host), {}

            def has_its_share():
                seen.setdefault(newcomer.placement()["kept"], now())
                return max(seen) > count / 3 and newcomer.has_repaired()

            wait_until("the newcomer has its share", has_its_share)
            moved = max(seen)
            yield f"50 ms: files of {name} to a newcomer, a second", moved / (seen[moved] - began)
            cluster.await_copies(count)
            victim = cluster.nodes[1]
            gone = victim.status()["id"]
            victim.destroy()
            wait_until("the node is dead", lambda: newcomer.state_of(gone) == "dead")
            fetched = lambda: sum(
                node.status()["transfers"]["block_bytes_kept"]
                for node in cluster.cluster.running()
            )
            before, began = fetched(), now()
            newcomer.output("forget", gone, "--yes")
            cluster.await_copies(count)
            yield (
                f"50 ms: files of {name} fetched by a repair, a second",
                (fetched() - before) / size / (now() - began),
            )


@scenario(Nodes, GarageForReads)
def first_reads(turn):
    """five servers, two copies, 50 ms; 32 clients read 400 files of 100 KiB at one server"""
    with turn.cluster(5, copies=2, is_distant=True) as cluster:
        load, reader = files("100KiB", 400, 100 * KIB), Load(cluster, server=4)
        Load(cluster).run(Load.put, load)
        cluster.await_copies(len(load))
        yield "50 ms: first reads of 100KiB, a second", len(load) / reader.run(Load.get, load)
        if turn.is_ours:
            misses = lambda: cluster.nodes[4].metric("downloads_missed_total")
            # The second pass fills the cache.
            reader.run(Load.get, load)
            before = misses()
            reader.run(Load.get, load)
            yield "50 ms: misses of the third pass", misses() - before


@scenario(Nodes, Garage, Minio)
def large(turn):
    """one server; 2 GiB in parts of 8 MiB, ten at once"""
    with turn.cluster(1, copies=1) as cluster:
        parts, completion = Load(cluster).run(Load.put_in_parts, "large", LARGE)
        yield "2 GiB in parts, with the completion, s", parts + completion
        yield "the completion, as a share of the parts' time", completion / parts
        yield "CopyObject of 2 GiB, s", Load(cluster).run(Load.copy, "large")


@scenario(Nodes, Minio)
def large_nearby(turn):
    """three copies, no delay; until all copies are on disk"""
    with turn.cluster(3, copies=3) as cluster:
        began = now()
        Load(cluster).run(Load.put, files("10MiB", 48, 10 * MIB), 4)
        cluster.await_bytes(480 * MIB)
        yield "PUT of 10 MiB by four clients, MB/s", 480 * MIB / (now() - began) / 1e6
        began = now()
        Load(cluster).run(Load.put_in_parts, "large", GIB)
        cluster.await_bytes(480 * MIB + GIB)
        yield "1 GiB in parts, MB/s", GIB / (now() - began) / 1e6


@scenario(Nodes, Minio)
def last_byte(turn):
    """three copies, 50 ms between the servers; one PUT of 96 MiB"""
    with turn.cluster(3, copies=3, is_distant=True) as cluster:
        yield (
            "the wait after the last byte, s",
            Load(cluster).run(Load.put_in_one_piece, "large", 96 * MIB),
        )


@scenario(Nodes)
def completion(turn):
    """three copies, no delay; parts of 5 to 8 MiB, which are sent in a random order"""
    with turn.cluster(3, copies=3) as cluster:
        for name, size, count in ("64 MiB", 64 * MIB, 5), ("4 GiB", 4 * GIB, 1):
            seconds = [
                Load(cluster).run(Load.put_in_random_parts, f"{size}-{number}", size)
                for number in range(count)
            ]
            yield f"the completion of {name}, ms", median(seconds) * 1000


@scenario(Nodes)
def everyday(turn):
    """three copies, no delay; what lists of blocks must not slow down"""
    with turn.cluster(3, copies=3) as cluster:
        load, small, medium = (
            Load(cluster),
            files("4KiB", 3000, 4 * KIB),
            files("10MiB", 16, 10 * MIB),
        )
        yield "PUT of 4 KiB, a second", len(small) / load.run(Load.put, small)
        yield "GET of 4 KiB, a second", len(small) / load.run(Load.get, small)
        load.run(Load.put, medium, 4)
        cluster.await_bytes(sum((small | medium).values()))
        yield (
            "GET of 10 MiB, a second",
            len(medium) / median(load.run(Load.get, medium) for _ in range(5)),
        )
        load.run(Load.put_in_parts, "large", 256 * MIB)
        load.run(Load.copy_often, "large", 1000)
        yield (
            "listings of 1,000 large files, a second",
            1 / median(load.run(Load.list_keys, "large-", 50)),
        )


@scenario(Nodes, Garage)
def elsewhere(turn):
    """five servers, two copies; 2 GiB are used at a node that lacks most of their blocks"""
    with turn.cluster(5, copies=2) as cluster:
        Load(cluster).run(Load.put_in_parts, "large", LARGE)
        if not turn.is_ours:
            yield (
                "CopyObject of 2 GiB at another server, s",
                Load(cluster, server=4).run(Load.copy, "large"),
            )
            return
        wait_until(
            "the copies are in place", lambda: all(node.has_repaired() for node in cluster.nodes)
        )
        holder, *_, reader, copier = cluster.nodes
        yield (
            "CopyObject of 2 GiB at another server, s",
            Load(cluster, copier.number).run(Load.copy, "large"),
        )
        turn.separate(cluster.hosts)
        yield from read_ranges(Load(cluster, reader.number), reader)
        reader.stop(signal.SIGTERM)
        reader.start("--space", "1GiB")
        wait_until(
            "the node is ready", lambda: reader.client().send("GET", "/readyz?strong").status == 200
        )
        rate = LARGE / Load(cluster, reader.number).run(Load.get_parts, "large", LARGE)
        yield "50 ms: the whole object without a cache, MB/s", rate / 1e6
        yield (
            "50 ms: the same, relative to one TCP connection",
            rate * tcp_seconds(holder.host, reader.host, GIB) / GIB,
        )


def read_ranges(load, reader):
    starts = [
        part * PART + random.randrange(PART - 64 * KIB)
        for part in random.sample(range(LARGE // PART), 10)
    ]
    before = reader.received_bytes()
    seconds = load.run(
        Load.get_ranges, "large", [range(start, start + 64 * KIB) for start in starts]
    )
    wait_until("no transfer runs", reader.has_repaired)
    yield "50 ms: a range of 64 KiB, median ms", median(seconds) * 1000
    yield (
        "50 ms: bytes that the node receives for a byte of a range",
        (reader.received_bytes() - before) / (640 * KIB),
    )


@scenario(Nodes)
def disk(turn):
    """one node, 256 MiB of small files; the growth of its whole folder"""
    draws = {f"{kib} KiB": lambda kib=kib: kib * KIB for kib in (8, 10, 20, 33, 63)}
    for name, draw in (draws | {"8 to 64 KiB": lambda: random.randint(8 * KIB, 64 * KIB)}).items():
        sizes = [draw() for _ in range(32_768)]
        sizes = sizes[: sum(total <= 256 * MIB for total in itertools.accumulate(sizes))]
        with turn.cluster(1, copies=1) as cluster:
            used = lambda: du(cluster.nodes[0].data)
            empty = used()
            Load(cluster).run(
                Load.put, {f"files/{number}": size for number, size in enumerate(sizes)}
            )
            cluster.nodes[0].stop(signal.SIGTERM)
            yield f"bytes of disk for a byte of files of {name}", (used() - empty) / sum(sizes)


@scenario(CodedNodes, Minio, Nodes)
def coded(turn):
    """six servers that may lose two; random files of 1 to 500 MiB, which one client reads"""
    sizes = {
        f"random/{number}": mib * MIB + number
        for number, mib in enumerate([1, 2, 3, 5] * 4 + [10, 20, 50, 100, 200, 500])
    }
    total = sum(sizes.values())
    with turn.cluster(6, copies=3) as cluster:
        empty, reader = cluster.disk_bytes(), Load(cluster, server=1)
        yield (
            "uploads, MB/s",
            total / sum(Load(cluster).run(Load.put_unique, *file) for file in sizes.items()) / 1e6,
        )
        yield "bytes of disk for a byte", (cluster.disk_bytes() - empty) / total
        yield "the folders of the empty servers, MB", empty / 1e6
        cluster.empty_caches()
        cluster.await_object("random/0")
        yield "the first read, MB/s", total / reader.run(Load.get_unique, sizes) / 1e6
        yield "the second read, MB/s", total / reader.run(Load.get_unique, sizes) / 1e6
        yield "the third read, MB/s", total / reader.run(Load.get_unique, sizes) / 1e6
        cluster.empty_caches()
        for server in 4, 5:
            cluster.kill(server)
        cluster.await_object("random/0", servers=4)
        yield (
            "the first read with two servers down, MB/s",
            total / Load(cluster, server=2).run(Load.get_unique, sizes) / 1e6,
        )


@scenario(CodedNodes)
def coded_ranges(turn):
    """six nodes with empty caches; ranges of 64 KiB, of which every other one spans two stripes"""
    with turn.cluster(6, copies=3) as cluster:
        Load(cluster).run(Load.put_in_parts, "large", 10 * PART)
        cluster.await_repair()
        cluster.empty_caches()
        received, moved = lambda: sum(node.received_bytes() for node in cluster.nodes), []
        for part in range(10):
            start, before = part * PART + MIB - part % 2 * KIB, received()
            Load(cluster, server=1).run(Load.get_ranges, "large", [range(start, start + 64 * KIB)])
            moved.append(received() - before)
        yield "the most that all nodes receive for one range, KiB", max(moved) / KIB


@scenario(Nodes, GarageForReads, CodedNodes)
def compressed(turn):
    """three servers with three copies, or six with a code; the files of samples.py, which one
    client reads
    """
    with turn.cluster(6 if turn.product is CodedNodes else 3, copies=3) as cluster:
        for path in samples():
            before, size = cluster.disk_bytes(), path.stat().st_size
            Load(cluster).run(Load.put_file, path)
            cluster.await_repair()
            cluster.await_object(path.name)
            yield (
                f"reads of {path.name}, MB/s",
                size
                / median(Load(cluster, server).run(Load.get_file, path) for server in range(3))
                / 1e6,
            )
            yield f"bytes of disk for a byte of {path.name}", (cluster.disk_bytes() - before) / size


@scenario(Nodes)
def incompressible(turn):
    """one node; random files, in turns with and without the attempt to compress them"""
    with turn.cluster(1, copies=1) as cluster:
        for name, count, size in ("300KiB", 200, 300 * KIB), ("10MiB", 12, 10 * MIB):
            seconds = defaultdict(list)
            for number, setting in enumerate(["true", "false", "false", "true"] * 3):
                cluster.nodes[0].output("bucket", "set", BUCKET, "--compression", setting)
                seconds[setting].append(
                    Load(cluster).run(Load.put, files(f"{name}-{number}", count, size), 4)
                )
            yield (
                f"the upload rate of {name} with the attempt, as a share",
                median(seconds["false"]) / median(seconds["true"]),
            )


@scenario(Nodes)
def missing(turn):
    """one node; keys that do not exist, at the native API"""
    with turn.cluster(1, copies=1) as cluster:
        for name, folder in ("key", f"/{BUCKET}"), ("GUID", "/blobs"):
            yield (
                f"a missing {name}, median ms",
                median(Load(cluster).run(Load.miss, folder, 20)) * 1000,
            )


def print_table(figures):
    for name, of_products in figures.items():
        ours, *_ = of_products.values()
        cells = []
        for product, values in of_products.items():
            ratios = [
                own / value for own, value in zip(ours, values) if value and values is not ours
            ]
            cells.append(
                f"{product} {median(values):.4g}"
                + (f" (ratio {median(ratios):.2f})" if ratios else "")
            )
        print(f"  {name}: {', '.join(cells)}")


def main():
    parser = argument_parser(__doc__, "release")
    parser.add_argument(
        "names",
        nargs="*",
        metavar="SCENARIO",
        help=f"any of: {', '.join(SCENARIOS)} (default: all)",
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--baseline", type=program, help="another build of the node, which gets turns like a peer"
    )
    parser.add_argument("--no-peers", action="store_true", help="leave out Garage and MinIO")
    options, network = parser.parse_args(), Network()
    for name in set(options.names) - set(SCENARIOS):
        parser.error(f"there is no scenario {name}")
    print(
        "What an acknowledged upload means:",
        *(f"  {product.name}: {product.promise}" for product in (Nodes, Garage, Minio)),
        sep="\n",
    )
    for name in options.names or SCENARIOS:
        play, (ours, *peers) = SCENARIOS[name]
        products = [ours, *[Baseline] * bool(options.baseline), *peers * (not options.no_peers)]
        figures = defaultdict(lambda: defaultdict(list))
        print(f"{name}: {inspect.getdoc(play)}")
        for number in range(options.rounds):
            for product in products[:: -1 if number % 2 else 1]:
                for figure, value in play(Turn(product, network, options)):
                    figures[figure][product.name].append(value)
        print_table(figures)


if __name__ == "__main__":
    main()
