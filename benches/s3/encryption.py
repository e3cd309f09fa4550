"""Measures what encryption costs: the rates of one bucket, with encryption on and off in turn.

Needs wrk and `cargo build-daily`. The goal is 0.85 of the plain rate, for all but large downloads. A missed goal is
only a figure; a failed request is an error. At the end it copies an encrypted file of 1 GiB, which may store no block.
"""

import argparse
import io
import os
import time
from statistics import median

from harness import expect, wait_until
from load import BUCKET, CONNECTIONS, fill, presigned, rate, start_wrk
from nodes import FOLDER, MIB, Node, send

SECONDS, LARGE_FILES = 3, 4
LARGE = os.urandom(64 * MIB)


def small_uploads(server, run):
    """PUT of 1 KiB, requests a second"""
    paths = (presigned(server, "PUT", f"put/{run}-{number}") for number in range(SECONDS * 30_000))
    (FOLDER / "paths0").write_text("\n".join(paths))
    return rate([start_wrk(server, 1, CONNECTIONS, SECONDS, "put.lua", "1024", run, FOLDER / "paths")])


def small_downloads(server, run):
    """GET of 1 KiB, requests a second"""
    fill(server, f"get/{run}", 1000, 1024)
    (FOLDER / "paths").write_text("\n".join(presigned(server, "GET", f"get/{run}/{number:07}") for number in range(1000)))
    return rate([start_wrk(server, 1, CONNECTIONS, SECONDS, "get.lua", FOLDER / "paths")])


def large_uploads(server, run):
    """PUT of 64 MiB, MiB a second"""
    # Equal files would share their blocks, so each block of 16 MiB gets bytes of its own.
    bodies = [b"".join(os.urandom(16) + LARGE[at + 16 : at + 16 * MIB] for at in range(0, len(LARGE), 16 * MIB)) for _ in range(LARGE_FILES)]
    os.sync()
    began = time.monotonic()
    for number, body in enumerate(bodies):
        answer = send("PUT", f"http://{server}{presigned(server, 'PUT', f'large/{run}-{number}')}", body)
        expect(answer.status == 200, answer.data)
    return LARGE_FILES * 64 / (time.monotonic() - began)


def large_downloads(server, run):
    """GET of 64 MiB, MiB a second"""
    (FOLDER / "paths").write_text("\n".join(presigned(server, "GET", f"large/{run}-{number}") for number in range(LARGE_FILES)))
    return 64 * rate([start_wrk(server, 1, 2, SECONDS, "get.lua", FOLDER / "paths")])


def network(count):
    nodes = [Node()]
    nodes += [Node("--join", nodes[0].ask("POST", "/-/invitations")["invitation"]) for _ in range(count - 1)]
    for node in nodes:
        wait_until("all nodes vote", lambda: len((node.status()["epoch"] or {}).get("voters", [])) == count, 120, 0.5)
    nodes[0].s3.create_bucket(Bucket=BUCKET)
    return nodes


def await_rest(nodes):
    wait_until("all nodes have everything", lambda: {(s["root"], s["wanted"]) for s in map(Node.status, nodes)} == {(nodes[0].status()["root"], 0)}, 120, 0.2)


def compare(nodes, load, turns):
    rates = {True: [], False: []}
    for turn in range(turns):
        for is_on in (True, False)[:: (-1) ** turn]:
            nodes[0].output("bucket", "set", BUCKET, "--encryption", str(is_on).lower())
            await_rest(nodes)
            rates[is_on].append(load(nodes[0].authority, f"{turn}-{is_on}"))
    ratios = [on / off for on, off in zip(rates[True], rates[False])]
    spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"| {len(nodes)} | {load.__doc__} | {median(rates[False]):,.0f} | {median(rates[True]):,.0f} | {spread} |", flush=True)


def copy_a_gibibyte(nodes):
    s3, source = nodes[0].s3, {"Bucket": BUCKET, "Key": "source"}
    s3.upload_fileobj(io.BytesIO(LARGE * 16), BUCKET, "source", {"ServerSideEncryption": "AES256"})
    await_rest(nodes)
    blocks = lambda: [(s["blocks"], s["block_bytes"], s["transfers"]["block_bytes_received"]) for s in map(Node.status, nodes)]
    before, began = blocks(), time.monotonic()
    s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=source)
    seconds = time.monotonic() - began
    await_rest(nodes)
    expect(blocks() == before, f"the copy has changed the blocks from {before} to {blocks()}")
    copy = nodes[-1].s3.get_object(Bucket=BUCKET, Key="copy")
    expect(copy["ServerSideEncryption"] == "AES256" and copy["Body"].read() == LARGE * 16, "the copy is wrong")
    print(f"| {len(nodes)} | Copy of 1 GiB, milliseconds; no block has moved | | {1000 * seconds:.0f} | |", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=os.environ["TARGET"] + "/daily/gossip-cdn", help="[default: %(default)s]")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3], help="the sizes of the networks [default: 1 3]")
    parser.add_argument("--turns", type=int, default=5, help="[default: %(default)s]")
    options = parser.parse_args()
    Node.binary = options.binary
    print("| Nodes | Load | Plain | Encrypted | Ratio |\n|---|---|---|---|---|")
    for count in options.nodes:
        nodes = network(count)
        for load in small_uploads, small_downloads, large_uploads, large_downloads:
            compare(nodes, load, options.turns)
        copy_a_gibibyte(nodes)
        for node in nodes:
            node.destroy()


if __name__ == "__main__":
    main()
