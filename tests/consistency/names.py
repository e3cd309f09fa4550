"""A name server for the hosts of a `Network`. A name exists from the moment that it is set."""

import ipaddress
import socket
import struct
import subprocess
import threading
from pathlib import Path

from network import ip

ADDRESSES = {socket.AF_INET: "10.53.0.1", socket.AF_INET6: "fd53::1"}
# The types A and AAAA (RFC 1035 and RFC 3596), by the version of IP.
TYPES = {4: 1, 6: 28}
ANSWER, NO_SUCH_NAME = 0x8580, 0x8583


class Names(dict):
    """Maps each name to one IP address. Creating it makes it the resolver of this mount namespace."""

    def __init__(self):
        super().__init__()
        for family, address in ADDRESSES.items():
            ip(f"address add {address} dev lo")
            server = socket.socket(family, socket.SOCK_DGRAM)
            server.bind((address, 53))
            threading.Thread(target=self._serve, args=[server], daemon=True).start()
        Path("/run/resolv.conf").write_text("".join(f"nameserver {address}\n" for address in ADDRESSES.values()))
        subprocess.run(["mount", "--bind", "/run/resolv.conf", "/etc/resolv.conf"], check=True)

    def _serve(self, server):
        while True:
            query, client = server.recvfrom(512)
            server.sendto(self._answer(query), client)

    def _answer(self, query):
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        (kind,), known = struct.unpack_from("!H", query, end + 1), self.get(".".join(labels))
        address, record = known and ipaddress.ip_address(known), b""
        if address and TYPES[address.version] == kind:
            # The name is a pointer to the question's, and the record must not be cached.
            record = struct.pack("!HHHIH", 0xC00C, kind, 1, 0, len(address.packed)) + address.packed
        return query[:2] + struct.pack("!5H", ANSWER if known else NO_SUCH_NAME, 1, bool(record), 0, 0) + query[12 : end + 5] + record
