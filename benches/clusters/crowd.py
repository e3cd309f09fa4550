"""A crowd of impatient clients, which upload again and again.

Each client closes its connection after five seconds without an answer, and pauses for a second
after any failure. All run on one thread, so that the processors are left to the servers.
"""

import asyncio
import gc
import itertools
import re
import socket
from typing import NamedTuple

from harness import now
from load import content
from prepared import Signer

TIMEOUT, PAUSE = 5, 1
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_NUMBERS = itertools.count()


class Outcome(NamedTuple):
    key: str
    began: float
    ended: float
    # The status of the answer, or 0 if there was none.
    status: int

    @property
    def is_success(self):
        return 200 <= self.status < 300


class Uploads(NamedTuple):
    """What the clients send."""

    size: int
    key: tuple
    # Whether they upload blobs outside buckets, and not objects through the S3 API.
    are_loose: bool = False

    def head(self, authority, name):
        if not self.are_loose:
            headers = {"content-length": str(self.size)}
            return Signer(authority, None, self.key).s3("PUT", name, headers=headers)
        return (
            f"PUT /{name} HTTP/1.1\r\nhost: {authority}\r\ncontent-length: {self.size}\r\n"
            f"authorization: Bearer {':'.join(self.key)}\r\n\r\n"
        ).encode()


async def _receive(loop, connection):
    """Returns the status of the next answer."""
    received = b""
    while True:
        head, is_complete, body = received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if is_complete and len(body) >= (int(length[1]) if length else 0):
            return int(head[9:12])
        more = await loop.sock_recv(connection, 1 << 14)
        if not more:
            raise ConnectionResetError
        received += more


async def _send(loop, connection, pieces):
    try:
        for piece in pieces:
            await loop.sock_sendall(connection, piece)
    except OSError:
        # The answer says why.
        pass


async def _upload(loop, connection, authority, uploads, name):
    """Returns the status of one upload, which may come before all of it is sent."""
    pieces = uploads.head(authority, name), content(name, uploads.size)
    sending = loop.create_task(_send(loop, connection, pieces))
    try:
        return await _receive(loop, connection)
    finally:
        sending.cancel()
        await asyncio.wait([sending])


async def _client(authority, uploads, end, outcomes):
    loop = asyncio.get_running_loop()
    host, port = authority.split(":")
    while now() < end:
        with socket.socket() as connection:
            connection.setblocking(False)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await loop.sock_connect(connection, (host, int(port)))
            while now() < end:
                name, began = f"crowd-{next(_NUMBERS)}", now()
                try:
                    upload = _upload(loop, connection, authority, uploads, name)
                    status = await asyncio.wait_for(upload, TIMEOUT)
                except (OSError, asyncio.TimeoutError):
                    status = 0
                outcomes.append(Outcome(name, began, now(), status))
                if not outcomes[-1].is_success:
                    break
        await asyncio.sleep(PAUSE)


def run(authorities, groups, seconds):
    """Lets each group, a number of clients and their uploads, work at all servers for so long.

    Then they all close their connections. Returns the outcomes of each group until then.
    """

    async def run_all():
        end, outcomes, clients = now() + seconds, [[] for _ in groups], []
        for (count, uploads), own in zip(groups, outcomes):
            for authority in itertools.islice(itertools.cycle(authorities), count):
                clients.append(asyncio.create_task(_client(authority, uploads, end, own)))
        ended, _ = await asyncio.wait(clients, timeout=seconds)
        for client in ended:
            client.result()
        return outcomes

    # With thousands of tasks, the garbage collector would take processor time from the servers.
    gc.disable()
    try:
        return asyncio.run(run_all())
    finally:
        gc.enable()
