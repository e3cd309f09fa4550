"""Fills one node with objects of 100 bytes, and measures it at several sizes: `benches/clusters/run
scale`.

Every node has every record, so one node shows what a network of any size costs each of its members.
The bucket is eventual, and the uploads use the native API. Five million objects need about 8 GB.
"""

import random
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from statistics import median

from client import BUCKET
from cluster import Member, argument_parser, wait_until
from harness import expect
from million import fill, health, timed, upload
from network import Network

# The rate of uploads is that of the last so many before each size.
TIMED_UPLOADS = 50_000


def median_ms(node, paths):
    client, headers = (
        node.client(),
        {"authorization": f"Bearer {node.bearer}", "accept": "application/json"},
    )
    answers = [timed(lambda: client.send("GET", path, headers=headers)) for path in paths]
    expect(all(answer.status == 200 for answer, _ in answers), "a read has failed")
    return median(seconds for _, seconds in answers) * 1000


def measure(node, count):
    node.start()
    yield (
        "uploads a second",
        TIMED_UPLOADS / timed(lambda: upload(node, range(count - TIMED_UPLOADS, count)))[1],
    )
    yield (
        "a random read, ms",
        median_ms(node, (f"/{BUCKET}/objects/{random.randrange(count):07}" for _ in range(5000))),
    )
    prefixes = (f"{random.randrange(count):07}"[:4] for _ in range(50))
    pages = [
        timed(
            lambda: node.client().s3("GET", query={"list-type": 2, "prefix": f"objects/{prefix}"})
        )
        for prefix in prefixes
    ]
    expect(all(len(answer.elements("Key")) == 1000 for answer, _ in pages), "a list is short")
    yield "a list of 1,000 keys, ms", median(seconds for _, seconds in pages) * 1000
    yield (
        "anonymous memory, MiB",
        int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1])
        / 1024,
    )
    yield (
        "bytes of disk for an object",
        int(subprocess.check_output(["du", "-sB1", "--exclude=reserve", node.data]).split()[0])
        / count,
    )
    node.stop()
    yield "a start after kill -9, s", timed(node.start)[1]
    yield (
        "the first count of all copies, s",
        timed(lambda: wait_until("the files are counted", lambda: health(node)["files"]))[1],
    )
    node.stop(signal.SIGTERM)


def main():
    parser = argument_parser(__doc__, "release")
    parser.add_argument(
        "--sizes",
        type=int,
        nargs="+",
        default=[100_000, 1_000_000, 5_000_000],
        help="numbers of objects, ascending",
    )
    parser.add_argument(
        "--folder", type=Path, help="keep the node here, or go on with the one that is here"
    )
    options = parser.parse_args()
    folder = options.folder or Path(
        tempfile.mkdtemp(prefix="scale-", dir=Path(options.binary).parent)
    )
    node = Member(0, Network().add_hosts(1)[0], options.binary, folder.absolute())
    try:
        for count in options.sizes:
            fill(node, count - TIMED_UPLOADS)
            print(
                f"{count} objects:",
                *(f"  {name}: {value:.4g}" for name, value in measure(node, count)),
                sep="\n",
            )
    finally:
        if not options.folder:
            shutil.rmtree(folder)


if __name__ == "__main__":
    main()
