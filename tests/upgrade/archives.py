"""Packs a folder into the archive of a release, and unpacks one."""

import lzma
import subprocess

from harness import expect
from nodes import MIB

# Each archive stays in the repository for ever.
MAX_BYTES = 2 * MIB


def pack(folder, archive):
    # A journal has 16 MiB, nearly all zeros. As holes, they cost no time when the archive is unpacked.
    for journal in folder.rglob("journal"):
        subprocess.run(["fallocate", "--dig-holes", journal], check=True)
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    # That file only holds room on the disk.
    options.append("--exclude=reserve")
    content = subprocess.check_output(["tar", "--create", "--file=-", *options, "--directory", folder, "."])
    compressed = lzma.compress(content, preset=9)
    expect(len(compressed) < MAX_BYTES, f"the archive would have {len(compressed)} bytes")
    archive.write_bytes(compressed)


def unpack(archive, folder):
    folder.mkdir()
    content = lzma.decompress(archive.read_bytes())
    subprocess.run(["tar", "--extract", "--file=-", "--directory", folder], input=content, check=True)
