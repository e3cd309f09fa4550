"""Reads the intended differences from the table in docs/minio.md, which explains its notation."""

import re
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from .answers import ABSENT

PAGE = Path(__file__).resolve().parents[3] / "docs/minio.md"


def matches(text, patterns):
    """A wildcard does not stand for a missing field."""
    return text in patterns if text == ABSENT else any(fnmatchcase(text, pattern) for pattern in patterns)


class Row(NamedTuple):
    """Each field but `line` and `circumstances` has patterns, of which one must match."""

    line: int
    commands: tuple
    circumstances: frozenset
    fields: tuple
    minio: tuple
    here: tuple

    def covers(self, command, difference):
        texts = command.name, *difference
        columns = self.commands, self.fields, self.minio, self.here
        return self.circumstances <= command.circumstances and all(map(matches, texts, columns))


def read_rows():
    rows = []
    for number, line in enumerate(PAGE.read_text().splitlines(), 1):
        if line.startswith("| `"):
            *cells, reason = line.strip("| ").split(" | ")
            assert re.match("(Amazon|Promise): .", reason), f"{PAGE}:{number} names neither Amazon's behaviour nor a promise"
            commands, *others = (tuple(re.findall("`(.+?)`", cell)) for cell in cells)
            circumstances = re.findall("_(.+?)_", re.sub("`.+?`", "", cells[0]))
            rows.append(Row(number, commands, frozenset(circumstances), *others))
    return rows
