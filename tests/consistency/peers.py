"""Checks that no node is special: equal nodes form one network, and any of them can be lost. Needs Pebble."""

import base64
import hashlib
import itertools
import os
import random
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from authority import Authority, public_key
from client import KEY, SECRET, Client
from cluster import Cluster, Member, argument_parser, wait_until
from harness import Failure, expect, make_equal, now
from names import Names
from network import CUT, Network, ip
from steady import SteadyClient, is_ready, replace_each

MIB = 1 << 20
CASES = {}


def case(size):
    """Registers a case that gets a cluster of so many nodes, which are not started yet."""
    return lambda play: CASES.setdefault(play.__name__, (play, size))


def await_one_network(cluster):
    wait_until("all nodes vote", cluster.is_whole)
    wait_until("all nodes are ready", lambda: all(map(is_ready, cluster.nodes)))
    expect(len({node.status()["network"] for node in cluster.nodes}) == 1, "the nodes are in different networks")


def assert_accepts_nothing(node, seconds=5):
    for _ in range(seconds * 2):
        client = node.client()
        answers = [client.send("GET", "/readyz"), client.s3("PUT"), client.s3("GET"), client.s3("PUT", "key", b"x")]
        expect([answer.status for answer in answers] == [503] * 4, f"{node} answers {answers}")
        time.sleep(0.5)


def use_names(cluster):
    """Lets the nodes find each other by names that do not exist yet, and returns these."""
    names = [f"{node.host.name}.example.test" for node in cluster.nodes]
    make_equal(cluster.nodes, names)
    return names


@case(3)
def every_order(cluster, *_):
    for order in [*itertools.permutations(cluster.nodes), None]:
        if order:
            for node in order:
                node.start()
                time.sleep(1)
        else:
            with ThreadPoolExecutor() as pool:
                list(pool.map(Member.start, cluster.nodes))
        await_one_network(cluster)
        for node in cluster.nodes:
            node.destroy()
    return "six orders and all at once"


def start_before_the_names(cluster, names, addresses):
    late = use_names(cluster)
    for node in cluster.nodes:
        node.start()
    for name, address in zip(late, addresses):
        assert_accepts_nothing(cluster.nodes[0], seconds=2)
        names[name] = address
    await_one_network(cluster)
    wait_until("the bucket is created", lambda: cluster.nodes[0].client().s3("PUT").status == 200)
    with SteadyClient(cluster.nodes) as client:
        client.await_writes(30)


@case(3)
def late_names(cluster, _, names):
    start_before_the_names(cluster, names, [node.host.address for node in cluster.nodes])


@case(3)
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


@case(3)
def every_disk_replaced(cluster, *_):
    return replace_each(cluster.start().nodes, rounds=3)


@case(3)
def majority_emptied(cluster, *_):
    survivor, *victims = cluster.start().nodes
    with SteadyClient(cluster.nodes) as client:
        client.await_writes()
    wait_until("the copies are made", lambda: all(node.has_repaired() for node in cluster.nodes))
    for node in cluster.nodes:
        node.stop()
    for node in victims:
        shutil.rmtree(node.data)
        assert_accepts_nothing(node.start())
    survivor.start()
    for node in cluster.nodes:
        wait_until(f"doctor at {node} names the remedy", lambda: "gossip-cdn data recover" in node.command("doctor").stdout)
        answers = [node.client().s3("GET"), node.client().s3("GET", "first"), node.client().s3("PUT", "key", b"x")]
        expect([answer.status for answer in answers] == [503] * 3, f"{node} answers {answers}")
    survivor.output("data", "recover", "--yes")
    await_one_network(cluster)
    expect(all(node.client().s3("GET", key).status == 200 for node in victims for key in client.acknowledged), "writes are lost")


@case(6)
def newcomers_cut_off(cluster, network, _):
    """The newcomers have the old list, or one with all six."""
    everybody = cluster.nodes
    first, further = everybody[:3], everybody[3:]
    make_equal(everybody, [node.authority for node in first])
    cluster.nodes = first
    cluster.start().nodes = everybody
    heal = network.impair(itertools.product([node.host for node in first], [node.host for node in further]), CUT)
    for listed in first, everybody:
        for node in further:
            node.kill()
            node.environment["GOSSIP_CDN_PEERS"] = ",".join(peer.authority for peer in listed)
            node.start()
        for node in further:
            assert_accepts_nothing(node)
    heal()
    wait_until("all nodes are ready", lambda: all(map(is_ready, everybody)))
    expect(len({node.status()["network"] for node in everybody}) == 1, "the nodes are in different networks")


@case(3)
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


@case(3)
def damaged_database(cluster, *_):
    sick, healthy, _ = cluster.start().nodes
    size, count = 16 * MIB, 128
    block = random.randbytes(size - 4)
    for number in range(count):
        expect(sick.client().s3("PUT", f"file{number}", block + number.to_bytes(4)).status == 200, "an upload failed")
    wait_until("the copies are made", lambda: all(node.has_repaired() for node in cluster.nodes))
    before = sick.received_bytes()
    sick.stop(signal.SIGTERM)
    database = sick.data / "store.redb"
    database.write_bytes(random.randbytes(database.stat().st_size))
    sick.start()
    await_one_network(cluster)
    wait_until("the node has its files", lambda: sick.has_repaired() and sick.status()["blocks"] == healthy.status()["blocks"])
    for number in range(count):
        expect(sick.client().s3("GET", f"file{number}").body == block + number.to_bytes(4), "a file is wrong")
    fetched = sick.received_bytes() - before
    expect(fetched < size * count / 20, f"the node has fetched {fetched} bytes")
    return f"received {fetched / MIB:.1f} MiB to repair a node with {size * count // MIB} MiB"


@case(4)
def each_zone_lost(cluster, *_):
    zones = dict(zip(cluster.nodes, "aabc"))
    for node, zone in zones.items():
        node.flags += "--zone", zone
        node.start()
    wait_until("all nodes are ready", lambda: all(map(is_ready, cluster.nodes)))
    wait_until("the bucket is created", lambda: cluster.nodes[0].client().s3("PUT").status == 200)

    def has_one_vote_in_each_zone():
        voters = cluster.nodes[0].status()["epoch"]["voters"]
        return sorted(zone for node, zone in zones.items() if node.status()["id"] in voters) == [*"abc"]

    with SteadyClient(cluster.nodes) as client:
        for zone in "abc":
            wait_until("each zone has one vote", has_one_vote_in_each_zone)
            lost = [node for node in cluster.nodes if zones[node] == zone]
            for node in lost:
                node.stop()
            client.await_writes(30)
            for node in lost:
                wait_until(f"{node.start()} is ready", lambda: is_ready(node))


def await_new_tls_keys(nodes, name, old=frozenset()):
    """The keys may differ, because a node orders its own certificate while the others restart."""

    def new_keys():
        keys = {public_key(node.authority, name) for node in nodes}
        return keys.isdisjoint({None, *old}) and keys

    return wait_until("all nodes show new TLS keys", new_keys)


def replace_secrets(nodes, old_secret, client):
    """Steps 2 and 5 of "If a machine is stolen"."""
    make_equal(nodes)
    for remembered in old_secret, "":
        for node in nodes:
            node.stop(signal.SIGTERM)
            node.set_root_key(("root", "the secret after the theft"))
            node.environment["GOSSIP_CDN_OLD_SECRET"] = remembered
            wait_until(f"{node.start()} is ready", lambda: is_ready(node))
            client.await_writes()


def assert_locked_out(thief, nodes, keys, client):
    """The thief has the folder and the settings of a node, and these keys."""
    thief.start()
    wait_until("the thief is refused", lambda: thief.status()["refusals"])
    client.await_writes(30)
    expect(thief.client().s3("GET", client.acknowledged[-1]).status != 200, "the thief reads new data")
    for node, key in itertools.product(nodes, keys):
        expect(Client(node.authority, 10, key).native("GET", "/blobs").status == 401, f"{node} accepts the stolen key {key[0]}")
    thief.destroy()
    assert_accepts_nothing(thief.start())
    expect(all(thief.url not in str(node.ask("GET", "/-/members")) for node in nodes), "the thief is a member")
    thief.kill()


@case(3)
def theft(cluster, network, names):
    """All steps of "If a machine is stolen" in docs/failures.md. The machine is gone, and another one replaces it."""
    nodes, stolen, site = cluster.nodes, cluster.nodes[2], "www.example.test"
    thief, spare = (Member(number, host, stolen.binary, cluster.folder) for number, host in enumerate(network.add_hosts(2), 3))
    names[site] = nodes[0].host.address
    with Authority(cluster.folder) as authority:
        for node in *nodes, spare:
            authority.serve(node)
        cluster.start()
        (cluster.folder / "site").mkdir()
        (cluster.folder / "site" / "index.html").write_text("Hello")
        nodes[0].output("publish", cluster.folder / "site", "www", "--domain", site)
        ballast, issued = random.randbytes(64 * MIB), nodes[0].ask("POST", "/-/keys", {"may": ["admin"]})
        expect(nodes[0].client().s3("PUT", "ballast", ballast).status == 200, "the upload failed")
        wait_until("the copies are made", lambda: all(node.has_repaired() for node in nodes))
        keys, tls_keys = [stolen.root_key, stolen.admin_key(), (issued["id"], issued["secret"])], await_new_tls_keys(nodes, site)
        received, stolen_id = [node.received_bytes() for node in nodes], stolen.status()["id"]
        with SteadyClient(nodes) as client:
            client.await_writes()
            nodes.pop().stop()
            stolen.data.rename(thief.data)
            thief.environment = stolen.environment
            nodes[0].output("member", "expel", stolen_id, "--yes")
            replace_secrets(nodes, stolen.environment["GOSSIP_CDN_SECRET"], client)
            await_new_tls_keys(nodes, site, tls_keys)
            most = max(node.received_bytes() - before for node, before in zip(nodes, received))
            expect(most < len(ballast), f"a node has received {most} bytes")
            issued = nodes[0].ask("POST", "/-/keys", {"may": ["read"]})
            application = Client(nodes[1].authority, 10, (issued["id"], issued["secret"]))
            wait_until("a new key works", lambda: application.s3("GET", "first").status == 200)
            assert_locked_out(thief, nodes, keys, client)
            spare.root_key, spare.environment = nodes[0].root_key, dict(nodes[0].environment)
            nodes.append(spare.start())
            await_one_network(cluster)
            nodes[0].destroy()
            nodes[0].start()
            await_one_network(cluster)
            await_new_tls_keys(nodes, site, tls_keys)
    return f"{client}; the nodes that stayed received at most {most / MIB:.1f} MiB"


@case(3)
def stolen_root_key(cluster, network, _):
    """Somebody on another machine has the root key, and nothing else."""
    nodes, (host,) = cluster.start().nodes, network.add_hosts(1)
    node, client, content = nodes[0], nodes[0].client(), random.randbytes(2 * MIB)
    client.s3("DELETE")
    expect(client.s3("PUT", headers={"x-amz-bucket-object-lock-enabled": "true"}).status == 200, "no bucket with locks")
    lock = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z"}
    digest = {"content-md5": base64.b64encode(hashlib.md5(content).digest()).decode()}
    version = client.s3("PUT", "locked", content, lock | digest).headers["x-amz-version-id"]
    wait_until("all nodes have a copy", lambda: all(node.placement()["kept"] == 1 for node in nodes))
    issued, other, home = node.ask("POST", "/-/keys", {"may": ["read"]}), nodes[1].status()["id"], cluster.folder / "intruder"
    home.mkdir()
    environment = {"PATH": os.environ["PATH"], "HOME": home, "GOSSIP_CDN_ROOT_KEY": KEY, "GOSSIP_CDN_ROOT_SECRET": SECRET}

    def attempt(*words):
        return subprocess.run(host.command(node.binary, *words), capture_output=True, text=True, env=environment, timeout=60)

    for words in ["--join", node.url, "--no-vote"], ["--peers", node.authority]:
        expect("GOSSIP_CDN_SECRET" in attempt("node", "--data", home / "data", *words).stderr, f"a node starts with {words}")
    commands = ["secret", "invite", "invite --owner ada", f"backup {home}/backup", "data settings copies=1", "data recover --yes"]
    commands += [f"member {words}" for words in ("drain --force", f"forget {other} --yes", f"expel {other} --yes")]
    for command in [*commands, f"member introduce http://{host.address}:7701"]:
        ended = attempt(*command.split(), "--node", node.url)
        expect(ended.returncode != 0 and "admin key" in ended.stderr, f"{command}: {ended.stdout}{ended.stderr}")
    listed = attempt("key", "ls", "--json", "--node", node.url).stdout
    expect(issued["id"] in listed and issued["secret"] not in listed, f"the list of keys is {listed}")
    deleted = client.s3("DELETE", "locked", query={"versionId": version}, headers={"x-amz-bypass-governance-retention": "true"})
    expect((deleted.status, client.s3("DELETE").status) == (403, 409), "the version or its bucket was deleted")
    expect(cluster.is_whole() and all(node.placement()["kept"] == 1 for node in nodes), "the members or the copies have changed")


def run(name, network, names, binary):
    play, size = CASES[name]
    cluster, began, failure = Cluster(network.add_hosts(size), binary), now(), None
    try:
        outcome = play(cluster, network, names) or "passed"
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
