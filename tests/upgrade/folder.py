"""Usage: folder.py NEW OLD...

Each old binary writes a data folder and is killed, and the new binary must find everything in it. If that converts the
folder, the old binary must refuse it and leave it unchanged. Otherwise it must find everything too.
"""

import json
import subprocess
import sys

from nodes import Node, client
from writes import KINDS, create_buckets, lost


def folder_format(node):
    return json.loads((node.data / "store.json").read_text())["format"]


def files(node):
    return {path: path.read_bytes() for path in node.data.rglob("*") if path.is_file()}


def check(old, new):
    Node.binary = old
    node = Node()
    create_buckets(node)
    expected = [kind(node) for kind in KINDS for _ in range(30)]
    key, node_id, before = node.issue("read"), node.status()["id"], folder_format(node)

    def restart(binary):
        node.kill()
        node.binary = binary
        node.start()
        assert not lost(node, expected) and node.status()["id"] == node_id
        assert client(node.url, *key).list_objects_v2(Bucket="strong")["KeyCount"] > 0
        expected.extend(kind(node) for kind in KINDS)

    restart(new)
    print(f"{old}: format {before} opens as format {folder_format(node)}, with all of {len(expected) - len(KINDS)} writes")
    if folder_format(node) == before:
        restart(old)
        print("  the old binary opens it again")
    else:
        node.kill()
        converted = files(node)
        refusal = subprocess.run([old, "node", "--data", node.data], capture_output=True, text=True, timeout=60)
        assert refusal.returncode != 0 and "newer release" in refusal.stderr and files(node) == converted, refusal.stderr
        print("  the old binary refuses it, and changes nothing")
    node.kill()


if __name__ == "__main__":
    for binary in sys.argv[2:]:
        check(binary, sys.argv[1])
