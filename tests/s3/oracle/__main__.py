"""Runs the same generated commands against a real MinIO and a node, and compares answers, effects and events.

Needs minio-server, minio-client and rclone of conda-forge on PATH: `tests/s3/run -m oracle`. It fails on a difference
that is not in the table of docs/minio.md. `--seeds 7..8 --verbose` repeats one sequence, and prints its commands.
"""

import argparse
import collections
import random
import sys
import uuid
from typing import NamedTuple

from nodes import Node

from .answers import Difference, Field, differences, numbered
from .commands import Generator, write_files
from .servers import Answer, GossipCdn, Minio
from .table import PAGE, read_rows

ALL_SEEDS, COMMANDS = "0..200", 30


class Outcome(NamedTuple):
    """What a command has done at one server: its answer, the versions afterwards, and its events."""

    answer: Answer
    versions: list
    events: tuple


def changes(before, after):
    """The versions that were added and removed. New ids are left out, because one more new version shifts their names."""
    added = {("adds", version._replace(id=version.id == "null")) for version in after if version not in before}
    return added | {("removes", version) for version in before if version not in after}


def compare_effects(before, old, new):
    """Says in words what each server has done to the versions, and the other has not."""

    def describe(change):
        verb, version = change
        kind = "marker" if not version.etag else "multipart version" if "-" in version.etag else "version"
        return f"{verb} a {'null ' * (version.id in ('null', True))}{kind}"

    old, new = changes(before, old), changes(before, new)
    return Difference("effect", *(", ".join(sorted(set(map(describe, only)))) or "nothing" for only in (old - new, new - old)))


def compare_events(old, new):
    """Pairs the events by their name and key. Those without a partner are one difference."""
    old, new = numbered(old), numbered(new)
    for place in old.keys() & new.keys():
        yield from differences(old[place], new[place], "event")
    if old.keys() != new.keys():
        unpaired = old.keys() - new.keys(), new.keys() - old.keys()
        yield Difference("events", *(" ".join(sorted({name.split()[0] for name, _ in places})) or "none" for places in unpaired))


def compare(before, old, new):
    """Returns the differences between two outcomes. Another status or effect hides those that follow from it."""
    if old.answer.status != new.answer.status:
        return [Difference("status", old.answer.status, new.answer.status)]
    if old.versions != new.versions:
        return [compare_effects(before, old.versions, new.versions)]
    answers = (Field("", children=outcome.answer.fields) for outcome in (old, new))
    return [*differences(*answers), *compare_events(old.events, new.events)]


class Oracle:
    def __init__(self, binary, is_verbose):
        self.servers = Minio(), GossipCdn(binary)
        self.is_verbose = is_verbose
        self.rows = read_rows()
        self.unused_rows = set(self.rows)
        self.counts = collections.Counter()
        # The seed and the command of each occurrence, by the name of the command and the difference.
        self.unexplained = collections.defaultdict(list)

    def run_sequence(self, seed):
        self.seed, self.generator = seed, Generator(random.Random(seed))
        self.start_bucket()
        for _ in range(COMMANDS):
            command = self.generator.next()
            self.counts[f"commands of {command.words[0] if command.words else 'raw HTTP'}"] += 1
            if not self.run(command):
                # All later answers would differ too.
                self.counts["new buckets after different effects"] += 1
                self.start_bucket()
        for command in self.generator.final_state():
            self.counts["reads of final states"] += 1
            self.run(command)

    def start_bucket(self):
        bucket = uuid.uuid4().hex
        for server in self.servers:
            server.use_bucket(bucket)
        for command in self.generator.set_up():
            self.run(command)

    def run(self, command):
        """Runs a command at both servers, and judges the differences. Returns whether their states are still equal."""
        old, new = (self.run_at(server, command) for server in self.servers)
        statuses = old.answer.status, new.answer.status
        if self.is_verbose:
            print(f"{command}: {statuses}")
        self.counts["events of the node"] += len(new.events)
        notes = {f"with status {statuses[0].split()[0]}", "with success" if statuses[0].startswith("2") else "without success"}
        if old.answer.is_truncated() and not new.answer.is_truncated() and self.is_next_page_empty(command):
            notes.add("before an empty page")
        noted = command._replace(circumstances=command.circumstances | notes)
        for difference in set(compare(self.generator.versions, old, new)):
            self.judge(noted, difference)

        self.generator.versions = old.versions
        self.generator.observe(command, old.answer, new.answer)
        only_one_wrote = command.writes and statuses[0].startswith("2") != statuses[1].startswith("2")
        return old.versions == new.versions and not only_one_wrote

    def is_next_page_empty(self, command):
        """Asks MinIO, which may call its last page truncated."""
        page = self.servers[0].request(**command.request | {"continues": True})
        entries = [field for field in page.xml().children if field.children]
        return page.status == "200" and not entries and not page.is_truncated()

    def run_at(self, server, command):
        answer = server.request(**command.request) if command.request else server.run_program(command.words, command.writes)
        server.remember_cursor(answer)
        # The list gives new versions their names, so it comes before the answer and the events get them.
        versions = server.versions() if command.writes else self.generator.versions
        events = server.take_events() if command.writes else ()
        return Outcome(answer._replace(fields=server.named(answer.fields)), versions, events)

    def judge(self, command, difference):
        rows = {row for row in self.rows if row.covers(command, difference)}
        self.unused_rows -= rows
        if not rows:
            self.unexplained[command.name, difference].append((self.seed, command))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default=ALL_SEEDS)
    parser.add_argument("--binary", default=Node.binary)
    parser.add_argument("--verbose", action="store_true")
    arguments = parser.parse_args()
    seeds = range(*map(int, arguments.seeds.split("..")))

    write_files()
    oracle = Oracle(arguments.binary, arguments.verbose)
    for seed in seeds:
        oracle.run_sequence(seed)

    for (name, difference), occurrences in sorted(oracle.unexplained.items()):
        seed, command = occurrences[0]
        print(f"{name}, {difference.field}: {difference.minio!r} at MinIO, {difference.here!r} here, {len(occurrences)} times")
        print(f"    first with the seed {seed}: {command}")
    # A few seeds cannot meet every row.
    unused_rows = sorted(row.line for row in oracle.unused_rows) if arguments.seeds == ALL_SEEDS else []
    for line in unused_rows:
        print(f"{PAGE}:{line}: no command has shown this difference")
    print(f"{len(seeds)} sequences;", "; ".join(f"{count} {what}" for what, count in sorted(oracle.counts.items())))
    failed_seeds = {seed for occurrences in oracle.unexplained.values() for seed, _ in occurrences}
    print(f"{len(oracle.unexplained)} differences outside the table's {len(oracle.rows)} rows, in {len(failed_seeds)} sequences")
    return bool(oracle.unexplained or unused_rows)


if __name__ == "__main__":
    sys.exit(main())
