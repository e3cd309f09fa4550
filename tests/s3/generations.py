"""Keeps generations of backups in a folder and at a real MinIO, through many nights, kills and simultaneous runs.

Needs MinIO (`benches/install`), age, strace and libfaketime. `BINARY` names the build: `tests/s3/run generations.py -v`.
"""

import datetime
import http.server
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

from harness import Connection, Node, expect, fake_clock, free_address, temporary_folder, wait_until

TARGET = os.environ["TARGET"]
BINARY = os.environ.get("BINARY", f"{TARGET}/debug/gossip-cdn")
FOLDER = temporary_folder()
MIB = 1 << 20
NIGHTS = 400
ROOT_KEY = "root", "a-long-secret"
MINIO_KEY = "minio", "far-far-away"
KEEP_TWO = "--keep-last=2", "--keep-daily=0", "--keep-weekly=0", "--keep-monthly=0"


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def kept_by_rule(days):
    """The numbers of the runs that the default rule keeps, if there was one run on each of these days."""
    kept = set(range(1, len(days) + 1)[-3:])
    for count, period in (7, "%F"), (4, "%G-%V"), (6, "%Y-%m"):
        last_runs = {day.strftime(period): number for number, day in enumerate(days, 1)}
        kept.update(sorted(last_runs.values())[-count:])
    return sorted(kept)


class AnyPlace:
    """The tests of both kinds of place. A subclass sets `place`, and the flags for writing and reading there."""

    write_flags = read_flags = ()

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(dir=FOLDER))
        self.addCleanup(shutil.rmtree, self.folder)
        self.secret = output(BINARY, "secret", "--new")
        self.environment = {"PATH": os.environ["PATH"], "HOME": self.folder, "GOSSIP_CDN_SECRET": self.secret}
        self.environment["GOSSIP_CDN_REMOTE_KEY"] = ":".join(MINIO_KEY)
        # The present files of the bucket, and those of each generation by the name of its file.
        self.files, self.expected = {}, {}

    def start(self, name, *flags, **variables):
        node = Node(BINARY, self.folder / name, "--no-bootstrap", root_key=ROOT_KEY, log=self.folder / "log")
        node.environment |= variables if flags else {"GOSSIP_CDN_SECRET": self.secret, **variables}
        self.addCleanup(node.kill)
        node.start(*flags)
        wait_until("it is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200, pause=0.1)
        return node

    def start_two(self):
        first = self.start("first")
        return first, self.start("second", "--join", first.ask("POST", "/-/invitations")["invitation"])

    def put(self, node, key, body):
        connection = Connection(node.authority, 120)
        answer = connection.send("PUT", f"/app/{key}", body, {"authorization": "Bearer " + ":".join(ROOT_KEY)})
        connection.close()
        self.assertIn(answer.status, range(200, 300), answer.body)

    def change(self, node):
        """Overwrites a small and a large file, adds one, and deletes an old one. One file never changes."""
        sizes = {"small": 100, "large": 70_000, f"new-{random.getrandbits(64)}": 1000}
        for key, size in (sizes if self.files else {"constant": 300_000, **sizes}).items():
            self.files[key] = os.urandom(size)
            self.put(node, key, self.files[key])
        for key in [key for key in self.files if key.startswith("new-")][:-3]:
            node.request("DELETE", f"/app/{key}")
            del self.files[key]

    def launch(self, node, *flags, under=()):
        command = [*under, BINARY, "backup", self.place, *self.write_flags, *flags, "--node", node.url]
        environment = {**self.environment, "GOSSIP_CDN_KEY": ":".join(node.admin_key())}
        return subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True)

    def finish(self, process, *codes):
        said = process.communicate(timeout=3600)[1]
        self.assertIn(process.returncode, [0, *codes], said)
        return process.returncode

    def back_up(self, node, *flags):
        self.finish(self.launch(node, *flags))
        return self.generations()

    def read(self, *words):
        ended = subprocess.run([BINARY, *words, *self.read_flags], env=self.environment, capture_output=True, text=True)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout

    def generations(self):
        """Lists the generations. Those that are new must have the present files."""
        listed = [json.loads(line) for line in self.read("backup", "ls", self.place, "--json").splitlines()]
        for generation in listed:
            self.expected.setdefault(generation["file"], dict(self.files))
        return listed

    def check_all(self, starts_nodes=False):
        """Gets the files of every generation, and restores it."""
        generations = self.generations()
        self.assertGreaterEqual(len(generations), 2)
        for generation in generations:
            expected, source = self.expected[generation["file"]], (self.place, "--at", generation["time"])
            files, data = self.folder / "files", self.folder / "restored"
            self.read("backup", "get", *source, "app", "-o", files)
            expect({file.name: file.read_bytes() for file in files.iterdir()} == expected, f"{generation} differs")
            self.read("restore", *source, "--data", data)
            if starts_nodes:
                node = self.start("restored")
                keys = [entry["key"] for entry in node.ask("GET", "/-/buckets/app")["objects"]]
                expect({key: node.request("GET", f"/app/{key}").body for key in keys} == expected, f"{generation} differs")
                node.kill()
            shutil.rmtree(files)
            shutil.rmtree(data)

    def test_after_400_nights_the_generations_are_those_of_the_rule_and_each_restores(self):
        clock, draft = self.folder / "clock", self.folder / "draft"
        faked = fake_clock(FAKETIME_TIMESTAMP_FILE=clock, FAKETIME_NO_CACHE="1")
        today = datetime.datetime.now(datetime.timezone.utc).replace(hour=3, minute=30)
        days, node = [], None
        for night in range(NIGHTS):
            days.append(today - datetime.timedelta(NIGHTS - night))
            draft.write_text(f"{days[-1].timestamp() - time.time():+.0f}\n")
            draft.replace(clock)
            node = node or self.start("first", **faked)
            if night == NIGHTS - 20:
                node.destroy()
                self.read("restore", self.place, "--data", self.folder / "replacement")
                node = self.start("replacement", **faked)
            self.change(node)
            generations = self.back_up(node)
            self.assertEqual([generation["generation"] for generation in generations], kept_by_rule(days))
        node.stop(signal.SIGTERM)
        self.assertEqual(len({generation["node"] for generation in generations}), 2)
        self.check_all(starts_nodes=True)
        # A generation has at most six contents, a dump, a catalog, an index and a list.
        self.assertLessEqual(self.count_objects(), 10 * len(generations))
        print(f"kept {kept_by_rule(days)} in {self.count_objects()} objects")

    def test_a_run_that_is_killed_at_any_step_spoils_no_generation(self):
        node, kills = self.start("first"), 0
        self.change(node)
        self.back_up(node)
        for kind in self.kinds_of_steps:
            for step in itertools.count(1):
                self.change(node)
                self.back_up(node, *KEEP_TWO)
                self.change(node)
                code = self.run_until(node, kind, step)
                self.check_all()
                if code == 0:
                    break
                kills += 1
            self.assertGreater(step, 1, kind)
        print(f"killed {kills} runs")


class InFolder(AnyPlace, unittest.TestCase):
    kinds_of_steps = "/^rename", "/^unlink", "fdatasync", "write"

    def setUp(self):
        super().setUp()
        self.place = self.folder / "backup"

    def count_objects(self):
        return len([*self.place.glob("pieces/*/*")])

    def run_until(self, node, call, step):
        """Kills a run when it makes a system call for the `step`th time."""
        strace = "strace", "-o", os.devnull, "-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={step}"
        return self.finish(self.launch(node, *KEEP_TWO, under=strace), -signal.SIGKILL)

    def test_one_of_two_simultaneous_runs_gives_way(self):
        nodes, refused = self.start_two(), 0
        self.change(nodes[0])
        self.back_up(nodes[0])
        for _ in range(10):
            self.change(nodes[0])
            runs = [self.launch(node, *KEEP_TWO) for node in nodes]
            codes = [self.finish(run, 1) for run in runs]
            self.assertIn(0, codes)
            refused += codes.count(1)
            self.check_all()
        self.assertGreater(refused, 0)
        print(f"{refused} of 20 runs gave way")


class Proxy(http.server.BaseHTTPRequestHandler):
    """Passes requests on to MinIO if the test's `admits` agrees, and notes the sizes of the answers."""

    def forward(self):
        test = self.server.test
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if not test.admits():
            return
        connection = Connection(test.minio, 120)
        answer = connection.send(self.command, self.path, body, self.headers.items())
        connection.close()
        test.downloads.append(len(answer.body))
        self.send_response(answer.status)
        self.send_header("content-length", len(answer.body))
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(answer.body)

    do_GET = do_PUT = do_DELETE = forward

    def log_message(self, *_):
        pass


class AtMinio(AnyPlace, unittest.TestCase):
    kinds_of_steps = ["request"]

    def setUp(self):
        super().setUp()
        self.bucket = self.folder / "minio/backups"
        self.bucket.mkdir(parents=True)
        self.minio = free_address()
        variables = {"PATH": f"{os.environ['PATH']}:{TARGET}/peers/bin", "HOME": self.folder, "MINIO_BROWSER": "off"}
        variables |= {"MINIO_ROOT_USER": MINIO_KEY[0], "MINIO_ROOT_PASSWORD": MINIO_KEY[1], "MINIO_UPDATE": "off"}
        minio = subprocess.Popen(["minio", "server", "--quiet", "--address", self.minio, self.bucket.parent], env=variables)
        self.addCleanup(minio.wait)
        self.addCleanup(minio.kill)
        health = Connection(self.minio, 10)
        wait_until("MinIO is ready", lambda: health.send("GET", "/minio/health/cluster").status == 200, pause=0.2)
        health.close()

        self.admits, self.downloads = lambda: True, []
        proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
        proxy.test = self
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.addCleanup(proxy.server_close)
        self.addCleanup(proxy.shutdown)
        self.place = f"http://127.0.0.1:{proxy.server_port}/backups/cdn"
        key = self.folder / "key"
        output("age-keygen", "-o", key)
        self.write_flags, self.read_flags = ("--recipient", output("age-keygen", "-y", key)), ("--identity", key)

    def count_objects(self):
        return len([*self.bucket.glob("cdn/data/*")])

    def interrupt(self, node, step, act):
        """Makes a run, and calls `act` with its process while its `step`th request waits. Returns whether it came so far."""
        requests, reached, resumed = itertools.count(1), threading.Event(), threading.Event()

        def admits():
            if next(requests) != step:
                return True
            reached.set()
            resumed.wait()
            return process.poll() is None

        self.admits = admits
        process = self.launch(node, *KEEP_TWO)
        wait_until("the run waits or ends", lambda: reached.is_set() or process.poll() is not None)
        self.admits = lambda: True
        if reached.is_set():
            act(process)
        resumed.set()
        self.finish(process, -signal.SIGKILL)
        return reached.is_set()

    def run_until(self, node, _, step):
        """Kills a run at its `step`th request."""
        was_killed = self.interrupt(node, step, lambda process: (process.kill(), process.wait()))
        self.check_all()
        # The next run must work beside the dead run's locks. Then they go, or no later run would remove objects.
        self.back_up(node, *KEEP_TWO)
        shutil.rmtree(self.bucket / "cdn/locks", ignore_errors=True)
        return int(was_killed)

    def test_another_run_at_any_step_of_a_run_spoils_no_generation(self):
        first, second = self.start_two()
        self.change(first)
        self.back_up(first)
        for step in itertools.count(1):
            self.back_up(first, *KEEP_TWO)
            self.change(first)
            # Two runs make all generations expire whose objects the waiting run reuses.
            if not self.interrupt(first, step, lambda _: [self.back_up(second, *KEEP_TWO) for _ in range(2)]):
                break
            self.check_all()
        self.assertGreater(step, 10)
        print(f"another node made two runs at each of {step - 1} steps")

    def test_one_file_comes_back_from_2_gib_with_few_bytes_and_no_node(self):
        node = self.start("first")
        small = {f"small/{number}": os.urandom(MIB) for number in range(64)}
        for key, body in small.items():
            self.put(node, key, body)
        for number in range(62):
            self.put(node, f"large/{number}", os.urandom(32 * MIB))
        self.back_up(node)
        node.destroy()
        self.assertGreater(sum(file.stat().st_size for file in self.bucket.rglob("part.*")), 2047 * MIB)

        costs = []
        for key, body in small.items():
            self.downloads.clear()
            self.read("backup", "get", self.place, f"app/{key}", "-o", self.folder / key)
            expect((self.folder / key).read_bytes() == body, f"{key} differs")
            costs.append(sum(self.downloads) / MIB)
        self.assertLessEqual(max(costs), 16)
        print(f"a file of 1 MiB took {min(costs):.1f} to {max(costs):.1f} MiB, with all metadata")


if __name__ == "__main__":
    unittest.main()
