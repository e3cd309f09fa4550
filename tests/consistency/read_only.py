"""Remounts one of a single node's two disks read-only, as ext4 does after an error. Needs root, FUSE and loop devices.

All files must be served and counted, and `disk rm` must move them. A disk that is unmounted must not make them lost.
"""

import contextlib
import random
import signal
import subprocess

from cluster import Cluster, argument_parser, wait_until
from harness import expect
from network import Network
from volatile_disk import VolatileDisk


def check(node, disk):
    objects = {}

    def upload(count):
        for _ in range(count):
            key = f"object{len(objects)}"
            objects[key] = random.randbytes(2 << 20)
            expect(node.client().s3("PUT", key, objects[key]).status == 200, f"{key} was not stored")

    def expect_state(state):
        wait_until("the node is ready", lambda: node.client().send("GET", "/readyz?strong").status == 200)
        wait_until(f"the disk is {state}", lambda: node.ask("GET", "/-/disks").get(str(disk.folder), {}).get("state", "removed") == state)
        for key, body in objects.items():
            expect(node.client().s3("GET", key).body == body, f"{key} is not served while the disk is {state}")
        wait_until("all files count", lambda: node.health()["files"]["replicated"] == len(objects))
        print(f"{state}: all {len(objects)} files are served")

    upload(10)
    node.stop(signal.SIGTERM)
    disk.remount("ro")
    node.start()
    expect_state("read-only")
    advice = node.command("doctor").stdout
    expect("is read-only" in advice and "All 10 files have all their copies" in advice, advice)

    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disk.folder], check=True)
    wait_until("the files of the hidden disk are unavailable", lambda: node.health()["files"]["unavailable"] == 5)
    advice = node.command("doctor").stdout + node.command("ls", "--lost").stderr
    expect("delete them" not in advice and "are lost" not in advice, advice)
    subprocess.run(["umount", disk.folder], check=True)
    expect_state("read-only")

    # The node has a mount namespace of its own, which has copied the flag.
    subprocess.run(["nsenter", "--mount", "--target", str(node.process.pid), "mount", "-o", "remount,rw", disk.folder], check=True)
    expect_state("online")
    disk.remount("ro")
    upload(4)
    expect_state("read-only")
    node.output("disk", "rm", disk.folder)
    expect_state("removed")


def main():
    options = argument_parser(__doc__, "debug").parse_args()
    subprocess.run(["mount", "--make-rshared", "/"], check=True)
    cluster = Cluster(Network().add_hosts(1), options.binary)
    node = cluster.nodes[0]
    disks = [VolatileDisk(cluster.folder / f"disk{number}", 256) for number in range(2)]
    for disk in disks:
        node.flags += ["--disk", disk.folder]
    with cluster, contextlib.ExitStack() as cleanup:
        for disk in disks:
            cleanup.callback(disk.remove)
        cleanup.callback(node.kill)
        check(node, disks[0])


main()
