"""Turns a copy of the source, whose folder is the argument, into a stand-in for the next release."""

import re
import sys
from pathlib import Path


def edit(path, pattern, replacement):
    file = Path(sys.argv[1], path)
    text, count = re.subn(pattern, replacement, file.read_text(), flags=re.M)
    assert count == 1, f"{path} has {count} matches of {pattern}"
    file.write_text(text)


def increase(match):
    return str(int(match[0]) + 1)


edit("Cargo.toml", r'(?<=^version = "0\.)\d+', increase)
edit("src/protocol/wire/compatibility.rs", r"(?<=^pub const VERSION: u32 = )\d+", increase)
# Serde writes the tag of a struct as one more field, and does not ask for it when it reads.
edit("src/protocol/wire.rs", r"^pub struct Envelope<", r'#[serde(tag = "new")]\n\g<0>')
