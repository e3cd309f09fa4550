"""Hosts in network namespaces, and links between them that can be cut or delayed.

The namespace of this process routes between the hosts, and its clients always reach all of them. The kernel forwards
the packets of a healthy link. Those of an impaired link pass through this process by a TUN device, because not every
kernel has netem or nftables.
"""

import collections
import contextlib
import fcntl
import itertools
import os
import select
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

CUT = None
# A full queue drops packets, as a router's does.
MAX_QUEUED, READ_AT_ONCE = 10_000, 64
TUNSETIFF, IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x400454CA, 0x1, 0x1000, 0x4000
# TCP has segments of the usual size, so its windows grow as on a real link. With segmentation offload, up to 64 KiB of
# them pass as one packet behind a header of 10 bytes, which makes the delay cheap.
TUNSETOFFLOAD, OFFLOADS, HEADER, MAX_PACKET = 0x400454D0, 0x1 | 0x2, 10, 1 << 17


def ip(*commands, options=()):
    subprocess.run(["ip", *options, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Host:
    def __init__(self, number):
        self.name, self.address, router = f"host{number}", f"10.0.{number}.2", f"10.0.{number}.1"
        ip(
            f"netns add {self.name}",
            f"link add {self.name} up type veth peer name eth0 netns {self.name}",
            f"address add {router}/24 dev {self.name}",
        )
        inside = "link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"
        ip(*inside, f"route add default via {router}", options=["-netns", self.name])
        subprocess.run(self.command("sh", "-c", "echo 44 >/proc/sys/net/ipv4/tcp_min_tso_segs"), check=True)

    def command(self, *words):
        """A command line that runs on this host."""
        return ["ip", "netns", "exec", self.name, *words]


class Network:
    def __init__(self):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "start this with tests/consistency/run"
        self.dropped = 0
        self._numbers, self._delays, self._buffer = itertools.count(), {}, memoryview(bytearray(MAX_PACKET))
        self._device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(self._device, TUNSETIFF, struct.pack("16sH22x", b"impaired", IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
        fcntl.ioctl(self._device, TUNSETOFFLOAD, OFFLOADS)
        for name, value in ("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/impaired/rp_filter", "0"):
            Path("/proc/sys/net/ipv4", name).write_text(value)
        ip("link set lo up", "link set impaired txqueuelen 10000 up", "route add default dev impaired table 1")
        threading.Thread(target=self._forward, daemon=True).start()

    def add_hosts(self, count):
        return [Host(next(self._numbers)) for _ in range(count)]

    def impair(self, pairs, delay):
        """Delays the packets between each pair of hosts by so many seconds each way, or drops them if it is `CUT`.

        Returns a function that heals these links. Links that are already impaired stay as they are.
        """
        # A link is named by the source and the destination in the header of its packets.
        links = {socket.inet_aton(a.address) + socket.inet_aton(b.address): (a, b) for pair in pairs for a, b in (pair, pair[::-1])}
        links = {link: ends for link, ends in links.items() if link not in self._delays}
        rules = [f"iif {source.name} to {destination.address} lookup 1" for source, destination in links.values()]
        self._delays.update(dict.fromkeys(links, delay))
        ip(*(f"rule add {rule}" for rule in rules))

        def heal():
            ip(*(f"rule delete {rule}" for rule in rules))
            for link in links:
                del self._delays[link]

        return heal

    def _forward(self):
        """One thread does it all: handing each packet to another one would cost more than the rest together."""
        device, queue = self._device, collections.deque()
        while True:
            if select.select([device], [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
                self._receive(queue)
            now = time.monotonic()
            while queue and queue[0][0] <= now:
                os.write(device, queue.popleft()[1])

    def _receive(self, queue):
        now = time.monotonic()
        with contextlib.suppress(BlockingIOError):
            for _ in range(READ_AT_ONCE):
                packet = self._buffer[: os.readv(self._device, [self._buffer])].tobytes()
                delay = self._delays.get(packet[HEADER + 12 : HEADER + 20], 0)
                if delay is CUT or len(queue) >= MAX_QUEUED:
                    self.dropped += 1
                else:
                    queue.append((now + delay, packet))
