"""Purges URLs, prefixes and groups under readers, while one node is killed and another is restored
from an old copy.
"""

import http.client
import json
import random
import shutil
import subprocess
import threading
import time
from statistics import quantiles

from servers import ADMIN, NAME, Application, Connection, Nodes

PURGES = 10_000
PAGES = [(folder, page) for folder in range(5) for page in range(6)]


class Run:
    def __init__(self):
        self.versions = dict.fromkeys(PAGES, 0)
        # For each node, the oldest version of each page that it may still serve.
        self.oldest = [dict(self.versions) for _ in range(3)]
        self.is_over, self.answers, self.old, self.fetching, self.during_fetch = (
            False,
            [],
            [],
            set(),
            0,
        )
        self.failed = set()

    def answer(self, path):
        page = tuple(map(int, path.split("/")[1:]))
        version = self.versions[page]
        self.fetching.add(page)
        time.sleep(random.uniform(0, 0.01))
        self.fetching.discard(page)
        return {"Cache-Control": "max-age=3600", "Cache-Groups": f'"{page[1]}"'}, str(
            version
        ).encode()

    def read(self, number, port):
        connection = Connection(port)
        while not self.is_over:
            page = random.choice(PAGES)
            oldest = self.oldest[number][page]
            try:
                response = connection.get("/%d/%d" % page)
                (self.old if int(response.data) < oldest else self.answers).append(page)
            except (OSError, ValueError, http.client.HTTPException):
                self.failed.add(number)
                connection.close()
            time.sleep(0.005)

    def purge(self, nodes, connection, kind):
        folder, number = random.choice(PAGES)
        query, pages = [
            (f"/{folder}/{number}", [(folder, number)]),
            (f"/{folder}/&prefix=true", [page for page in PAGES if page[0] == folder]),
            (f"&group={number}", [page for page in PAGES if page[1] == number]),
        ][kind]
        for page in pages:
            self.versions[page] += 1
        self.during_fetch += any(page in self.fetching for page in pages)
        response = connection.ask("POST", f"/-/purges?url=http://{NAME}{query}", ADMIN)
        for port, oldest in zip(nodes.ports, self.oldest):
            if f"http://127.0.0.1:{port}" not in json.loads(response.data)["unconfirmed"]:
                oldest.update({page: self.versions[page] for page in pages})
        return response.wait

    def disturb(self, nodes, step):
        """A node that returns is held to every purge so far."""
        data, copy = nodes.folder / "2", nodes.folder / "copy"
        if step in (2000, 4000, 6000):
            nodes.members[1 if step == 2000 else 2].kill()
        if step == 4000:
            shutil.copytree(data, copy)
        if step == 6000:
            shutil.rmtree(data)
            copy.rename(data)
            subprocess.run(
                [nodes.binary, "restore", "--in-place", "--data", data],
                check=True,
                capture_output=True,
                env=nodes.members[2].environment,
            )
        if number := {2100: 1, 4000: 2, 6500: 2}.get(step):
            self.oldest[number].update(self.versions)
            nodes.members[number].start()


def purges():
    """10,000 purges of all three kinds
    (goals: no old answer, p99 at most twice that of a visible write, no records)
    """
    run, times, writes = Run(), [], []
    with Application(run.answer) as origin, Nodes(origin) as nodes:
        readers = [
            threading.Thread(target=run.read, args=pair, daemon=True)
            for pair in [*enumerate(nodes.ports)] * 2
        ]
        for reader in readers:
            reader.start()
        connection, records = Connection(nodes.ports[0]), nodes.members[0].status()["records"]
        for step in range(PURGES):
            run.disturb(nodes, step)
            times.append(run.purge(nodes, connection, step % 3))
            if step % 10 == 0:
                response = connection.ask("PUT", "/blob?visible", ADMIN, b"x")
                assert response.status == 201, response.data
                writes.append(response.wait)
        run.is_over, added = True, nodes.members[0].status()["records"] - records - len(writes)
    assert 0 not in run.failed, "a request has failed at the node that never stopped"
    print(
        f"  {len(run.old)} old answers of {len(run.old) + len(run.answers)}; {run.during_fetch} "
        f"purges came during a fetch; {added} records"
    )
    print(
        "  p99: %.1f ms; visible write: %.1f ms"
        % tuple(1000 * quantiles(all, n=100)[98] for all in (times, writes))
    )
