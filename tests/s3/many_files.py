"""Shows that real clients with many connections only slow down: each uploads 5,000 files to three nodes.

Run `tests/s3/run many_files.py --binary BINARY`. The clients keep their default retries. The command fails if one of
them fails, or if a file is missing.
"""

import argparse
import os
import subprocess

from harness import expect, now
from nodes import FOLDER, Node, network

FILES, SIZE = 5000, 100_000
COMMANDS = {
    "aws": "aws --endpoint-url {url} s3 sync --quiet . s3://aws",
    "rclone": "rclone --s3-provider Other --s3-env-auth --s3-endpoint {url} copy --transfers 64 . :s3:rclone",
    "s5cmd": "s5cmd --endpoint-url {url} --log error cp ./ s3://s5cmd/",
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=Node.binary, help="the node's program [default: %(default)s]")
    Node.binary = parser.parse_args().binary
    node, other, _ = network()
    folder = FOLDER / "files"
    folder.mkdir()

    for name, command in COMMANDS.items():
        for number in range(FILES):
            (folder / str(number)).write_bytes(os.urandom(SIZE))
        node.s3.create_bucket(Bucket=name)
        began = now()
        subprocess.run(command.format(url=node.url).split(), cwd=folder, check=True)
        seconds = now() - began
        pages = other.s3.get_paginator("list_objects_v2").paginate(Bucket=name)
        sizes = [entry["Size"] for page in pages for entry in page["Contents"]]
        expect(sizes == [SIZE] * FILES, f"{name} has stored {len(sizes)} files")
        print(f"{name}: {FILES:,} files in {seconds:.0f} s; the queue so far: {node.status()['upload_queue']}")


if __name__ == "__main__":
    main()
