"""Files that can be compressed: a web server's log, the dump of a database, and a tar file of
Python's own library.
"""

import os
import random
import sqlite3
import sysconfig
import tarfile
import time
import uuid
from pathlib import Path
from pydoc_data.topics import topics

WORDS = [word.lower() for word in " ".join(topics.values()).split() if word.isalpha()]
AGENTS = [
    "curl/8.5.0",
    *(
        f"Mozilla/5.0 (X11; Linux x86_64; rv:{n}.0) Gecko/20100101 Firefox/{n}.0"
        for n in range(120, 140)
    ),
]


def write_log(path, draw):
    clients = [(".".join(map(str, draw.randbytes(4))), draw.choice(AGENTS)) for _ in range(5000)]
    with open(path, "w") as file:
        for line in range(800_000):
            address, agent = draw.choice(clients)
            when = time.strftime("%d/%b/%Y:%H:%M:%S +0000", time.gmtime(1_700_000_000 + line // 20))
            request = (
                f"GET /{draw.choice(WORDS)}/{draw.choice(WORDS)}?id={draw.randrange(100_000)} "
                "HTTP/1.1"
            )
            file.write(
                f'{address} - - [{when}] "{request}" {draw.choice([200] * 8 + [304, 404])} '
                f'{draw.randrange(50_000)} "-" "{agent}"\n'
            )


def write_dump(path, draw):
    def order(number):
        start = draw.randrange(len(WORDS))
        customer = f"{draw.choice(WORDS)}{draw.randrange(1000)}@example.com"
        return (
            number,
            str(uuid.UUID(int=draw.getrandbits(128))),
            customer,
            draw.randrange(100_000),
            " ".join(WORDS[start : start + 12]),
        )

    database = sqlite3.connect(":memory:")
    database.execute(
        "CREATE TABLE orders (id INTEGER PRIMARY KEY, token TEXT, customer TEXT, cents INTEGER, "
        "note TEXT)"
    )
    database.executemany("INSERT INTO orders VALUES (?, ?, ?, ?, ?)", map(order, range(700_000)))
    path.write_text("\n".join(database.iterdump()))


def write_tar(path, _):
    with tarfile.open(path, "w") as archive:
        archive.add(
            sysconfig.get_path("stdlib"),
            "python",
            filter=lambda entry: None if "site-packages" in entry.name else entry,
        )


def samples():
    """The paths of the files, which are written at the first call."""
    folder = Path(os.environ["TARGET"]) / "samples"
    folder.mkdir(exist_ok=True)
    writers = {
        folder / "access.log": write_log,
        folder / "dump.sql": write_dump,
        folder / "python.tar": write_tar,
    }
    for path, write in writers.items():
        if not path.exists():
            write(folder / "draft", random.Random(0))
            (folder / "draft").rename(path)
    return list(writers)
