"""Gives a node real disks of unequal size. Under load, one is unmounted, one hangs, and a fourth is added. Needs root.

No request may fail, nothing may land on a mount point, and the node must get all its copies back. The clients do not
repeat a request. Each disk is an ext4 file system on a loop device, and it hangs because it is frozen.
"""

import contextlib
import itertools
import os
import random
import subprocess
import threading
from collections import Counter

from cluster import Cluster, argument_parser, wait_until
from harness import expect, now
from network import Network

MIB = 1 << 20
DISKS = 400, 600, 1000, 1000
# In the database, a file without a tree, and two with one.
SIZES = 20_000, 300_000, 1_500_000, 5 * MIB
NOISE = random.randbytes(max(SIZES))


def run(*command):
    subprocess.run(list(map(str, command)), check=True)


def content(key):
    return key.encode().ljust(64) + NOISE[64 : int(key.rpartition("-")[2])]


class Disk:
    def __init__(self, folder, number, mib):
        self.path, self._image = folder / f"disk{number}", folder.with_name(f"disk{number}.image")
        self.path.mkdir()
        with open(self._image, "wb") as image:
            image.truncate(mib * MIB)
        run("mkfs.ext4", "-q", "-m0", self._image)
        self.mount()

    def mount(self):
        run("mount", "-o", "loop", self._image, self.path)

    def unmount(self):
        run("umount", "--lazy", self.path)

    @contextlib.contextmanager
    def frozen(self):
        """A process that waits for a frozen disk cannot be killed, so the disk must thaw whatever happens."""
        run("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.path)


class Load:
    """Three clients at the node with the disks, and one at another node, write new keys and read earlier ones."""

    def __init__(self, nodes):
        self.keys, self.answers, self.slowest, self._is_over = [], Counter(), 0, threading.Event()
        self._threads = [threading.Thread(target=self._run, args=pair) for pair in enumerate([nodes[0]] * 3 + [nodes[1]])]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _ask(self, client, method, key, body=None):
        began, answer = now(), client.s3(method, key, body)
        is_right = answer.status == 200 and (method == "PUT" or answer.body == content(key))
        self.answers[f"{method} right" if is_right else f"{method} FAILED with {answer.status} {answer.body[:300]}"] += 1
        self.slowest = max(self.slowest, now() - began)
        return is_right

    def _run(self, number, node):
        for serial in itertools.takewhile(lambda _: not self._is_over.wait(0.5), itertools.count()):
            client, key = node.client(60), f"{number}-{serial}-{random.choice(SIZES)}"
            self.keys += [key] * self._ask(client, "PUT", key, content(key))
            self._ask(client, "GET", random.choice(self.keys))
            client.close()

    def await_more(self, count):
        enough = len(self.keys) + count
        wait_until("writes are acknowledged", lambda: len(self.keys) >= enough)


def disks_of(node):
    return node.ask("GET", "/-/disks")


def await_state(node, disk, state):
    began = now()
    wait_until(f"{disk.path.name} is {state}", lambda: disks_of(node)[str(disk.path)]["state"] == state)
    print(f"{now():7.1f} {disk.path.name} is {state} after {now() - began:.1f} s")


def await_rebuilt(node, load):
    """The node keeps every file. So it has its copies if it has as many blocks as there were keys before."""
    began, count = now(), len(load.keys)
    wait_until("the copies are rebuilt", lambda: (status := node.status())["damage"]["missing"] == 0 and status["blocks"] >= count)
    print(f"{now():7.1f} the copies are rebuilt after {now() - began:.1f} s")


def play(nodes, disks):
    node = nodes[0]
    with Load(nodes) as load:
        load.await_more(150)
        shares = [disk["used"] / (disk["used"] + disk["free"]) for disk in disks_of(node).values()]
        print(f"{now():7.1f} the disks are filled to " + ", ".join(f"{share:.1%}" for share in shares))
        # Each file draws its disk by lot, and one large file is more than 1% of the smallest disk.
        expect(max(shares) - min(shares) < 0.1, "the disks are not filled evenly")
        disks[0].unmount()
        await_state(node, disks[0], "offline")
        with disks[1].frozen():
            await_state(node, disks[1], "offline")
            node.output("disk", "add", str(disks[3].path))
            expect(f"{disks[1].path} is offline" in node.command("doctor").stdout, "doctor does not name the disk that hangs")
            await_rebuilt(node, load)
            load.await_more(20)
        expect(not os.listdir(disks[0].path), "something has landed on the mount point")
        disks[0].mount()
        for disk in disks[:2]:
            await_state(node, disk, "online")
        node.output("disk", "rm", str(disks[2].path))
        load.await_more(20)
    print(f"{now():7.1f} {dict(load.answers)}; the slowest took {load.slowest:.1f} s\n{node.output('disk', 'ls')}")
    expect(set(load.answers) == {"PUT right", "GET right"}, "requests have failed")
    await_rebuilt(node, load)
    large = sum(not key.endswith(f"-{SIZES[0]}") for key in load.keys)
    on_disks = lambda: sum(len(name) == 64 for disk in disks for _, _, names in os.walk(disk.path) for name in names)
    wait_until("the disks have each file once", lambda: on_disks() == large)
    node.output("data", "scrub")
    expect(node.status()["scrub"]["bad"] == 0, "the scrub has found damage")


def main():
    cluster = Cluster(Network().add_hosts(3), argument_parser(__doc__, "debug").parse_args().binary)
    # The nodes have mount namespaces of their own, which follow only a shared mount.
    (mounts := cluster.folder / "mounts").mkdir()
    run("mount", "--make-shared", "-t", "tmpfs", "tmpfs", mounts)
    disks = [Disk(mounts, number, mib) for number, mib in enumerate(DISKS)]
    cluster.nodes[0].flags = [word for disk in disks[:3] for word in ("--disk", str(disk.path))]
    with cluster:
        try:
            play(cluster.nodes, disks)
        finally:
            run("umount", "--lazy", mounts)


if __name__ == "__main__":
    main()
