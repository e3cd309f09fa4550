"""Checks equal nodes with real host names, IPv6 and a certificate authority. Needs Pebble.

The other cases are in tests/swarm/tests/scenarios/peers.rs.
"""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from authority import Authority, public_key
from cluster import Cluster, Member, argument_parser, wait_until
from harness import Failure, expect, make_equal, now
from names import Names
from network import Network, ip
from steady import SteadyClient, is_ready

CASES = {}


def case(play):
    """Registers a case that gets a cluster of three nodes, which are not started yet."""
    return CASES.setdefault(play.__name__, play)


def await_one_network(cluster):
    wait_until("all nodes vote", cluster.is_whole)
    wait_until("all nodes are ready", lambda: all(map(is_ready, cluster.nodes)))
    expect(len({node.status()["network"] for node in cluster.nodes}) == 1, "the nodes are in different networks")


def assert_accepts_nothing(node):
    for _ in range(4):
        client = node.client()
        answers = [client.send("GET", "/readyz"), client.s3("PUT"), client.s3("GET"), client.s3("PUT", "key", b"x")]
        expect([answer.status for answer in answers] == [503] * 4, f"{node} answers {answers}")
        time.sleep(0.5)


def use_names(cluster):
    """Lets the nodes find each other by names that do not exist yet, and returns these."""
    names = [f"{node.host.name}.example.test" for node in cluster.nodes]
    make_equal(cluster.nodes, names)
    return names


def start_before_the_names(cluster, names, addresses):
    late = use_names(cluster)
    for node in cluster.nodes:
        node.start()
    for name, address in zip(late, addresses):
        assert_accepts_nothing(cluster.nodes[0])
        names[name] = address
    await_one_network(cluster)
    wait_until("the bucket is created", lambda: cluster.nodes[0].client().s3("PUT").status == 200)
    with SteadyClient(cluster.nodes) as client:
        client.await_writes(30)


@case
def late_names(cluster, _, names):
    start_before_the_names(cluster, names, [node.host.address for node in cluster.nodes])


@case
def only_ipv6(cluster, _, names):
    """The nodes listen where they do in a container, and choose the address that they advertise."""
    Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
    prefixes = [f"fd00:{node.host.name.removeprefix('host')}" for node in cluster.nodes]
    for node, prefix in zip(cluster.nodes, prefixes):
        ip(f"address add {prefix}::1/64 dev {node.host.name} nodad")
        inside = "address flush dev eth0 scope global", f"address add {prefix}::2/64 dev eth0 nodad", f"route add ::/0 via {prefix}::1"
        ip(*inside, options=["-netns", node.host.name])
        node.authority, node.listen = f"[{prefix}::2]:7701", "0.0.0.0:7701"
    start_before_the_names(cluster, names, [f"{prefix}::2" for prefix in prefixes])


@case
def new_addresses(cluster, network, names):
    known = use_names(cluster)
    names.update(zip(known, (node.host.address for node in cluster.nodes)))
    cluster.start()
    for node in cluster.nodes:
        node.stop(signal.SIGTERM)
    for node, name, host in zip(cluster.nodes, known, network.add_hosts(3)):
        node.host, node.authority, names[name] = host, f"{host.address}:7701", host.address
    began = now()
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        wait_until("writes work", lambda: node.client(5).s3("PUT", "key", b"x").status == 200)
    return f"writes work at all nodes after {now() - began:.1f} s"


def await_new_tls_keys(nodes, name, old=frozenset()):
    """The keys may differ, because a node orders its own certificate while the others restart."""

    def new_keys():
        keys = {public_key(node.authority, name) for node in nodes}
        return keys.isdisjoint({None, *old}) and keys

    return wait_until("all nodes show new TLS keys", new_keys)


def replace_secrets(nodes, old_secret):
    """Steps 2 and 5 of "If a machine is stolen"."""
    make_equal(nodes)
    for remembered in old_secret, "":
        for node in nodes:
            node.stop(signal.SIGTERM)
            node.set_root_key(("root", "the secret after the theft"))
            node.environment["GOSSIP_CDN_OLD_SECRET"] = remembered
            wait_until(f"{node.start()} is ready", lambda: is_ready(node))


@case
def stolen_tls_keys(cluster, network, names):
    """After "If a machine is stolen" in docs/failures.md, no node shows a key that the thief has. Nor do later nodes."""
    nodes, stolen, site = cluster.nodes, cluster.nodes[2], "www.example.test"
    spare = Member(3, *network.add_hosts(1), stolen.binary, cluster.folder)
    names[site] = nodes[0].host.address
    with Authority(cluster.folder) as authority:
        for node in *nodes, spare:
            authority.serve(node)
        cluster.start()
        (cluster.folder / "site").mkdir()
        (cluster.folder / "site" / "index.html").write_text("Hello")
        nodes[0].output("publish", cluster.folder / "site", "www", "--domain", site)
        tls_keys, stolen_id = await_new_tls_keys(nodes, site), stolen.status()["id"]
        nodes.pop().stop()
        nodes[0].output("member", "expel", stolen_id, "--yes")
        replace_secrets(nodes, stolen.environment["GOSSIP_CDN_SECRET"])
        await_new_tls_keys(nodes, site, tls_keys)
        spare.root_key = nodes[0].root_key
        spare.environment = nodes[0].environment | {"RUNTIME_DIRECTORY": spare.runtime_folder}
        nodes.append(spare.start())
        await_one_network(cluster)
        nodes[0].destroy()
        nodes[0].start()
        await_one_network(cluster)
        await_new_tls_keys(nodes, site, tls_keys)


def run(name, network, names, binary):
    cluster, began, failure = Cluster(network.add_hosts(3), binary), now(), None
    try:
        outcome = CASES[name](cluster, network, names) or "passed"
    except Failure as error:
        outcome, failure = f"FAILED: {error}", error
    cluster.__exit__(failure)
    print(f"{name.replace('_', ' ')} ({now() - began:.0f} s): {outcome}")
    return not failure


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"any of: {', '.join(CASES)} (default: all)")
    parser.add_argument("--jobs", type=int, default=3, help="how many cases to play at once")
    options, network, names = parser.parse_args(), Network(), Names()
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: run(name, network, names, options.binary), options.cases or CASES))
    expect(all(results), f"{results.count(False)} of {len(results)} cases have failed")


if __name__ == "__main__":
    main()
