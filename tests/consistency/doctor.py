"""Breaks real nodes in each way that an operator meets, asks `doctor`, and follows its advice.

In each state, `doctor` must name the cause and the remedy and exit with 1, both at the sick node and at
a healthy one. After the remedy it must exit with 0 at every node, and no longer mention that cause. Needs `strace`,
which makes a disk hang or fail.
"""

import json
import random
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from client import BUCKET
from cluster import Cluster, argument_parser, wait_until
from harness import Failure, expect, now
from network import CUT, Network

MIB = 1 << 20
# Seconds that `doctor` may need to notice a state, or its end.
LIMIT = 90
STATES = {}


def state(size, small_disk=False):
    """Registers a state that needs so many nodes. With `small_disk`, the last one has a disk of 64 MiB."""
    return lambda play: STATES.setdefault(play.__name__, (play, size, small_disk))


class Operator:
    def __init__(self, cluster, network):
        self.cluster, self.network, self.causes, self.rows = cluster, network, set(), []

    def _await_report(self, node, code, is_right):
        deadline = now() + LIMIT
        while True:
            ended = node.command("doctor", "--json")
            findings = [finding for finding in json.loads(ended.stdout)["checks"] if finding["verdict"] != "fine"]
            if ended.returncode == code and (result := is_right(findings)):
                return result
            report = "".join(f"\n    {'  '.join(filter(None, finding.values()))}" for finding in findings)
            expect(now() < deadline, f"doctor at node {node.number} should exit with {code}, and exits with {ended.returncode}:{report}")
            time.sleep(1)

    def hears(self, node, cause, advice, code=1):
        """Waits until one finding has both texts, and `doctor` exits with that code."""

        def matching(findings):
            return [finding for finding in findings if cause in finding["detail"] and advice in (finding["remedy"] or "")]

        finding, *_ = self._await_report(node, code, matching)
        self.causes.add(cause)
        self.rows.append(f"  node {node.number} exits with {code}: {finding['detail']}\n    -> {finding['remedy']}")

    def sees_all_cured(self):
        for node in self.cluster.running():
            self._await_report(node, 0, lambda findings: not any(map(self._is_left, findings)))

    def _is_left(self, finding):
        return finding["check"] in ("data", "ready") or any(cause in finding["detail"] for cause in self.causes)

    def forgets(self, *ids):
        node = self.cluster.running()[0]
        wait_until("the nodes are dead", lambda: all(node.state_of(id) in ("dead", "left") for id in ids))
        node.output("forget", *ids, "--yes")


def put(node, key, content):
    wait_until(f"{key} is uploaded", lambda: node.client().s3("PUT", key, content).status == 200)


def stock(cluster, copies, count=20):
    """Uploads files at the last node, so that no other one has them in its cache."""
    cluster.nodes[0].output("settings", f"copies={copies}")
    wait_until("the setting has spread", lambda: all(f"copies={copies}" in node.output("settings") for node in cluster.nodes))
    files = {f"key{number}": random.randbytes(100_000) for number in range(count)}
    for key, content in files.items():
        put(cluster.nodes[-1], key, content)
    wait_until("the copies are made", lambda: all(node.has_repaired() for node in cluster.nodes))
    return files


def forget_settings(node):
    """Takes the secret and the peers out of the configuration of a node, and returns them."""
    return {name: node.environment.pop(name) for name in ("GOSSIP_CDN_SECRET", "GOSSIP_CDN_PEERS")}


def lost_files(node):
    """The id of each key that `ls --lost` names."""
    return {row.split(f" {BUCKET}/")[1]: row.split()[0] for row in node.output("ls", "--lost").splitlines()}


def upload_parts(node, key, parts):
    """Begins a multipart upload. Returns its id and the tags of the parts, up to the first one that is refused."""
    client, tags = node.client(), []
    (upload,) = client.s3("POST", key, query={"uploads": ""}).elements("UploadId")
    for number, part in enumerate(parts, 1):
        if (answer := client.s3("PUT", key, part, query={"partNumber": number, "uploadId": upload})).status != 200:
            break
        tags.append(answer.headers["etag"])
    return upload, tags


def destroy(*nodes):
    ids = [node.status()["id"] for node in nodes]
    for node in nodes:
        node.destroy()
    return ids


@contextmanager
def tampered_syncs(node, how):
    calls = "fsync,fdatasync"
    flags = f"--attach={node.process.pid}", f"--trace={calls}", f"--inject={calls}:{how}", "--output=/dev/null"
    with subprocess.Popen(["strace", "--follow-forks", *flags], stderr=subprocess.PIPE) as strace:
        try:
            expect(b"attached" in strace.stderr.readline(), "strace cannot attach to the node")
            yield
        finally:
            strace.kill()


@state(3, small_disk=True)
def disk_filled_by_small_files(operator, healthy, _, sick):
    client, count = sick.client(), 0
    while client.s3("PUT", f"key{count}", random.randbytes(60_000)).status != 507:
        count += 1
    operator.hears(sick, "uploads are refused", "delete")
    operator.hears(healthy, f"no room for copies: http://{sick.authority}", "delete")
    for number in range(count):
        wait_until("a file is deleted", lambda: client.s3("DELETE", f"key{number}").status == 204)
    put(sick, "large", random.randbytes(8 * MIB))


@state(3, small_disk=True)
def disk_filled_by_another_program(operator, healthy, _, sick):
    """Less than half of the reserve is left."""
    (sick.data / "ballast").write_bytes(bytes(shutil.disk_usage(sick.data).free - 3 * MIB // 2))
    put(healthy, "missed", b"while the disk was full")
    operator.hears(sick, "misses writes", "other files")
    operator.hears(healthy, "too full", f"doctor --node http://{sick.authority}")
    (sick.data / "ballast").unlink()


@state(3, small_disk=True)
def disk_filled_to_the_last_byte(operator, healthy, _, sick):
    subprocess.run(["cp", "/dev/zero", sick.data / "ballast"], capture_output=True)
    put(healthy, "missed", b"while the disk was full")
    operator.hears(sick, "misses writes", "other files")
    # If a write was under way, the store has failed, and the node cannot tell its peers why.
    operator.hears(healthy, sick.authority, "gossip-cdn doctor")
    (sick.data / "ballast").unlink()


@state(1)
def space_filled_by_unfinished_uploads(operator, sick):
    sick.stop(signal.SIGTERM)
    sick.start("--space", "20MiB")
    uploads = []
    for size in 5 * MIB, 100_000:
        uploads.append(upload_parts(sick, "unfinished", iter(lambda: random.randbytes(size), None))[0])
    operator.hears(sick, "unfinished multipart uploads", "abort")
    for upload in uploads:
        expect(sick.client().s3("DELETE", "unfinished", query={"uploadId": upload}).status == 204, "the abort failed")
    put(sick, "large", random.randbytes(8 * MIB))


@state(3)
def disk_hangs(operator, healthy, _, sick):
    with tampered_syncs(sick, "delay_enter=600s"):
        put(healthy, "missed", b"while the disk hung")
        operator.hears(sick, "has not responded", "check the node's disks")
        operator.hears(healthy, "disk hangs", f"doctor --node http://{sick.authority}")


@state(3)
def disk_fails(operator, healthy, _, sick):
    with tampered_syncs(sick, "error=EIO"):
        put(healthy, "missed", b"while the disk failed")
        operator.hears(sick, "Input/output error", "check the node's disks")
        # A node whose store has failed stops answering its peers.
        operator.hears(healthy, sick.authority, "run `gossip-cdn doctor`")


@state(3)
def only_copies_on_a_stopped_node(operator, healthy, _, sick):
    stock(operator.cluster, copies=1)
    sick.stop(signal.SIGTERM)
    operator.hears(healthy, "no copy on a node or disk that answers", "start the nodes that are down")
    operator.hears(sick, sick.authority, "systemctl start")
    sick.start()


@state(5)
def two_of_five_destroyed(operator, healthy, *others):
    files = stock(operator.cluster, copies=2, count=90)
    ids = destroy(*others[-2:])
    operator.hears(healthy, "no copy on a node or disk that answers", "gossip-cdn member forget")
    operator.forgets(*ids)
    for node in operator.cluster.running():
        operator.hears(node, "damaged", "upload the same content again")
    for key in lost_files(healthy):
        put(healthy, key, files[key])


@state(3)
def only_copies_on_an_expelled_node(operator, healthy, _, victim):
    stock(operator.cluster, copies=1)
    healthy.output("expel", *destroy(victim), "--yes")
    operator.hears(healthy, "lost", "gossip-cdn rm ID")
    healthy.output("rm", *lost_files(healthy).values())


@state(3)
def overwrite_lost(operator, absent, victim, damaged):
    """The older version is a multipart upload, and only a node that has missed the overwrite still has it."""
    old = random.randbytes(200_000)
    upload, (tag,) = upload_parts(absent, "key", [old])
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{tag}</ETag></Part></CompleteMultipartUpload>"
    (tag,) = absent.client().s3("POST", "key", parts, query={"uploadId": upload}).elements("ETag")
    absent.stop()
    put(victim, "key", random.randbytes(100_000))
    expect(damaged.client().s3("HEAD", "key").status == 200, "the overwrite is not visible")
    ids = destroy(victim)
    damaged.stop()
    shutil.rmtree(damaged.data / "blocks")
    damaged.start()
    absent.start()
    operator.forgets(*ids)
    for node in absent, damaged:
        operator.hears(node, "lost", "gossip-cdn data salvage")
    damaged.output("salvage", "--yes")
    answer = absent.client().s3("GET", "key")
    expect(answer.body == old and answer.headers["etag"].strip('"') in tag, "the older version is not back")


@state(3)
def cut_off(operator, healthy, other, sick):
    heal = operator.network.impair([(sick.host, healthy.host), (sick.host, other.host)], CUT)
    operator.hears(sick, "1 of 3 voters alive", "cut off")
    operator.hears(healthy, sick.authority, "reachable")
    heal()


@state(3)
def restarted_while_the_others_are_down(operator, first, second, sick):
    sick.stop()
    put(first, "missed", b"while the node was down")
    for node in first, second:
        node.stop()
    sick.start()
    operator.hears(sick, "1 of 3 voters alive", "that are down")
    for node in first, second:
        node.start()


@state(3)
def majority_destroyed(operator, survivor, *victims):
    stock(operator.cluster, copies=3)
    ids = destroy(*victims)
    operator.hears(survivor, "1 of 3 voters alive", "gossip-cdn data recover")
    survivor.output("recover", "--yes")
    operator.hears(survivor, "too few copies", "gossip-cdn member forget")
    operator.forgets(*ids)


@state(3)
def disk_replaced_and_invitation_used_up(operator, founder, _, sick):
    forget_settings(sick)

    def rejoin(invitation):
        sick.destroy()
        sick.start("--join", invitation, "--no-vote")

    invitation = founder.output("invite").split()[1]
    rejoin(invitation)
    wait_until("the node has joined", lambda: sick.client().send("GET", "/readyz").status == 200)
    replaced = sick.status()["id"]
    rejoin(invitation)
    operator.hears(sick, "already been used", "--join and the new invitation")
    operator.hears(founder, sick.authority, "gossip-cdn member forget")
    sick.stop(signal.SIGTERM)
    sick.start("--join", founder.output("invite").split()[1])
    # A node with an invitation retires its predecessor only in its first run.
    operator.forgets(replaced)


@state(3)
def node_without_peers_lost_its_disk(operator, founder, healthy, _):
    stock(operator.cluster, copies=3)
    settings = forget_settings(founder)
    founder.destroy()
    founder.start()
    operator.hears(founder, "has created a new network", "the network secret and --peers")
    operator.hears(healthy, "belongs to another network", "gossip-cdn doctor")
    founder.destroy()
    founder.environment |= settings
    founder.start()


@state(4)
def expelled_and_still_running(operator, founder, *others):
    sick = others[-1]
    founder.output("expel", sick.status()["id"], "--yes")
    operator.hears(sick, "was expelled", "move the folder aside")
    sick.destroy()
    sick.start()


@state(1)
def block_folder_gone_at_the_start(operator, sick):
    stock(operator.cluster, copies=1)
    sick.stop(signal.SIGTERM)
    saved = (sick.data / "blocks").rename(operator.cluster.folder / "saved")
    sick.start()
    operator.hears(sick, "gone from this node's disk", "copy them back")
    shutil.copytree(saved, sick.data / "blocks", dirs_exist_ok=True)
    sick.stop(signal.SIGTERM)
    sick.start()


@state(1)
def block_folder_removed_while_running(operator, sick):
    files = stock(operator.cluster, copies=1)
    (sick.data / "blocks").rename(sick.data.parent / "removed")
    operator.hears(sick, "gone from this node's disk", "upload the same files again")
    for key, content in files.items():
        put(sick, key, content)


@state(2)
def only_copies_rotten_in_a_drain(operator, healthy, sick):
    files = stock(operator.cluster, copies=1)
    for path in filter(Path.is_file, (sick.data / "blocks").rglob("*")):
        path.chmod(0o600)
        path.write_bytes(bytes(path.stat().st_size))
    # A node verifies a file at its first read after a start.
    sick.stop(signal.SIGTERM)
    sick.start()
    wait_until("the node is ready", lambda: sick.client().send("GET", "/readyz").status == 200)
    expect(sick.command("drain").returncode == 1, "the drain hides the loss")
    for node in sick, healthy:
        operator.hears(node, "lost", "upload the files again")
    for key in lost_files(healthy):
        put(healthy, key, files[key])
    # The loss is cured, and a drain is no broken state.
    operator.hears(sick, "This node is drained", "can be shut down", code=0)
    gone = sick.status()["id"]
    sick.output("drain")
    sick.stop(signal.SIGTERM)
    operator.forgets(gone)


@state(3)
def journal_truncated(operator, healthy, _, sick):
    stock(operator.cluster, copies=3)
    sick.stop()
    subprocess.run(["truncate", "--size=4096", sick.data / "journal"], check=True)
    ended = subprocess.run(sick.host.command(sick.binary, "node", "--data", sick.data), capture_output=True, text=True)
    expect("journal is truncated" in ended.stderr and "--peers" in ended.stderr, f"the node says: {ended.stderr}")
    operator.hears(sick, sick.authority, "its log")
    operator.hears(healthy, sick.authority, "gossip-cdn member forget")
    sick.start()
    operator.hears(sick, "has repaired itself", "remove that folder", code=0)
    shutil.rmtree(next(sick.data.glob("damaged-*")))


def run(name, network, binary):
    play, size, has_small_disk = STATES[name]
    cluster, began = Cluster(network.add_hosts(size), binary), now()
    operator = Operator(cluster, network)
    if has_small_disk:
        cluster.nodes[-1].use_small_disk(64)
    try:
        with cluster:
            play(operator, *cluster.nodes)
            operator.sees_all_cured()
        failure = None
    except Failure as error:
        failure = error
    outcome = f"  FAILED: {failure}" if failure else f"  cured, {now() - began:.0f} s after the start"
    print("\n".join([name.replace("_", " "), *operator.rows, outcome]))
    return not failure


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("states", nargs="*", metavar="STATE", help=f"any of: {', '.join(STATES)} (default: all)")
    parser.add_argument("--jobs", type=int, default=4, help="how many states to play at once")
    options, network = parser.parse_args(), Network()
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: run(name, network, options.binary), options.states or STATES))
    expect(all(results), f"{results.count(False)} of {len(results)} states have failed")
    print(f"all {len(results)} states were diagnosed and cured")


if __name__ == "__main__":
    main()
