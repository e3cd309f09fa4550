"""The rows about publishing."""

import itertools
import json
import os
import random
import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from harness import wait_until
from hosts import Site
from servers import ADMIN, Connection, get


def churn():
    """Two publishers make 300 releases and rollbacks, and some are killed
    (goal: every file that a page names is found)
    """

    def publisher(at):
        for turn in itertools.takewhile(
            lambda _: sum(done[kind] for kind in ("publish", "rollback")) < 300, itertools.count()
        ):
            folder, files = (
                site.folder / f"build-{at}",
                [f"{at}-{turn}-{part}.js" for part in range(3)] + ["same.css"],
            )
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            for name, text in {"index.html": " ".join(files), **dict(zip(files, files))}.items():
                (folder / name).write_text(text)
            words = ("rollback", "site") if random.random() < 0.25 else ("publish", folder, "site")
            command = site.command(random.randrange(3), *words)
            if random.random() < 0.25:
                time.sleep(random.random() * 0.1)
                command.kill()
            said = command.communicate()[1]
            assert command.returncode <= 0 or "no earlier release" in said, said
            done[{0: words[0], -9: "killed"}.get(command.returncode, "refused")] += 1

    def reader(_):
        connections, pages = itertools.cycle([Connection(port) for port in site.ports]), 0
        while not all(work.done() for work in publishers):
            page, pages = next(connections).get("/"), pages + 1
            assert page.status == 200 and all(
                next(connections).get(f"/{name}").data.decode() == name
                for name in page.data.decode().split()
            )
        return pages

    with Site(3) as site, ThreadPoolExecutor(6) as pool:
        site.publish("")
        done = Counter()
        publishers = [pool.submit(publisher, at) for at in range(2)]
        pages = sum(pool.map(reader, range(4)))
        [work.result() for work in publishers]
        site.publish("")
        read = lambda key: json.loads(
            Connection(site.ports[0]).ask("GET", f"/site/{key}", ADMIN).data
        )
        needed = {"-/head"}
        for release in read("-/head")["releases"]:
            index = read(key := f"-/files/{release['upload']}.json")
            files = index["files"] | {path: file for path, (file, _) in index["carried"].items()}
            needed |= {key} | {f"-/files/{file['upload']}/{path}" for path, file in files.items()}
        stored = site.objects().keys()
        assert needed <= stored
        print(
            f"  {dict(done)}; {pages} pages with all their files; {len(needed)} objects needed, "
            f"{len(stored)} stored"
        )


def spread():
    """The time from the end of `publish` until all three nodes show the release, 30 times
    (goal: 1 s)
    """
    with Site(3) as site:
        site.publish("")
        times = []
        for page in map(str, range(30)):
            (site.root / "index.html").write_text(page)
            site.members[0].output("publish", site.root, "site")
            start = time.monotonic()
            wait_until(
                "all nodes serve the page",
                lambda: all(get(port, "/").data.decode() == page for port in site.ports),
            )
            times.append(time.monotonic() - start)
        print(f"  median {median(times):.3f} s, longest {max(times):.3f} s")


def changed():
    """10 of 1,000 files of 10 KiB change (goal: only those and an index are sent)"""
    with Site(3) as site:
        for count in 999, 10:
            before, start = site.objects() if count == 10 else {}, time.monotonic()
            for number in range(count):
                (site.root / f"{number}.bin").write_bytes(os.urandom(10 << 10))
            site.publish("")
            seconds, new = (
                time.monotonic() - start,
                [size for key, size in site.objects().items() if key not in before],
            )
            print(f"  {len(new)} new objects with {sum(new) >> 10} KiB, in {seconds:.1f} s")
