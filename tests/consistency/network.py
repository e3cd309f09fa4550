"""Hosts in network namespaces, and links between them that can be cut or delayed.

The namespace of this process routes between the hosts, and its clients always reach all of them. The kernel forwards
the packets of a healthy link. Those of an impaired link pass through this process by a TUN device, because not every
kernel has netem or nftables.
"""

import fcntl
import itertools
import os
import queue
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

CUT = None
# Large packets make the delay cheap. A full queue drops packets, as a router's does.
MTU, MAX_QUEUED = 65000, 10_000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def ip(*commands, options=()):
    subprocess.run(["ip", *options, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Host:
    def __init__(self, number):
        self.name, self.address, router = f"host{number}", f"10.0.{number}.2", f"10.0.{number}.1"
        ip(
            f"netns add {self.name}",
            f"link add {self.name} mtu {MTU} up type veth peer name eth0 mtu {MTU} netns {self.name}",
            f"address add {router}/24 dev {self.name}",
        )
        inside = "link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"
        ip(*inside, f"route add default via {router}", options=["-netns", self.name])

    def command(self, *words):
        """A command line that runs on this host."""
        return ["ip", "netns", "exec", self.name, *words]


class Network:
    def __init__(self):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "start this with tests/consistency/run"
        self.dropped = 0
        self._numbers, self._delays, self._queue = itertools.count(), {}, queue.Queue(MAX_QUEUED)
        self._device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self._device, TUNSETIFF, struct.pack("16sH22x", b"impaired", IFF_TUN | IFF_NO_PI))
        for name, value in ("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/impaired/rp_filter", "0"):
            Path("/proc/sys/net/ipv4", name).write_text(value)
        ip("link set lo up", f"link set impaired mtu {MTU} up", "route add default dev impaired table 1")
        for work in self._receive, self._deliver:
            threading.Thread(target=work, daemon=True).start()

    def add_hosts(self, count):
        return [Host(next(self._numbers)) for _ in range(count)]

    def impair(self, pairs, delay):
        """Delays the packets between each pair of hosts by so many seconds each way, or drops them if it is `CUT`.

        Returns a function that heals these links. Links that are already impaired stay as they are.
        """
        links = {(a.address, b.address): a for pair in pairs for a, b in (pair, pair[::-1])}
        links = {link: source for link, source in links.items() if link not in self._delays}
        rules = [f"iif {source.name} to {link[1]} lookup 1" for link, source in links.items()]
        self._delays.update(dict.fromkeys(links, delay))
        ip(*(f"rule add {rule}" for rule in rules))

        def heal():
            ip(*(f"rule delete {rule}" for rule in rules))
            for link in links:
                del self._delays[link]

        return heal

    def _receive(self):
        while True:
            packet = os.read(self._device, MTU)
            link = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
            delay = self._delays.get(link, 0)
            if delay is CUT or self._queue.full():
                self.dropped += 1
            else:
                self._queue.put((time.monotonic() + delay, packet))

    def _deliver(self):
        while True:
            due, packet = self._queue.get()
            time.sleep(max(0, due - time.monotonic()))
            os.write(self._device, packet)
