"""Sends millions of small requests with little processor time, in rounds of one on each of many connections."""

import socket

from client import Client
from harness import Answer, expect, now

# One key may use 192 of the default 256 places for uploads.
CONNECTIONS = 192
# As many as the AWS CLI makes.
RETRIES = 2


class Bulk(Client):
    """A client whose `s3` and `native` only return the bytes of their request, for `exchange`."""

    def __init__(self, node):
        super().__init__(node.authority, None, node.root_key)
        host, port = node.authority.split(":")
        self.streams = [socket.create_connection((host, int(port))).makefile("rwb") for _ in range(CONNECTIONS)]

    def send(self, method, target, body=None, headers=(), streams=False):
        headers = {"host": self.authority, "content-length": len(body or ""), **dict(headers)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"{method} {target} HTTP/1.1\r\n{lines}\r\n{body or ''}".encode()

    def exchange(self, requests):
        """Sends the requests of one round, and then reads the answers, so that they share an fsync. All must succeed."""
        sent = list(zip(self.streams, requests))
        for stream, request in sent:
            stream.write(request)
            stream.flush()
        return [_success(stream, request) for stream, request in sent]


def _success(stream, request):
    """Repeats a request that has timed out at the node, as S3 clients do, and says so."""
    answer = _read(stream)
    for _ in range(RETRIES):
        if answer.status not in (503, 504):
            break
        print(f"{now():.0f} s: repeating a request after {answer.status}")
        stream.write(request)
        stream.flush()
        answer = _read(stream)
        if request.startswith(b"DELETE") and answer.status in (404, 410):
            return answer
    expect(answer.status < 300 and b"<Error>" not in answer.body, answer)
    return answer


def _read(stream):
    status, headers = int(stream.readline().split()[1]), {}
    while line := stream.readline().strip():
        name, _, value = line.decode().partition(": ")
        headers[name.lower()] = value
    body = stream.read(int(headers.get("content-length", 0)))
    while "transfer-encoding" in headers and (chunk := stream.read(int(stream.readline(), 16) + 2)[:-2]):
        body += chunk
    return Answer(status, headers, body)


def rounds(numbers):
    return (numbers[first : first + CONNECTIONS] for first in range(0, len(numbers), CONNECTIONS))
