"""Measures a relayed transfer between two homes behind NAT, beside a direct one:
`benches/clusters/run relay`.

Needs nftables. A missed goal is only a figure, unless --timed is given.
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from cluster import argument_parser, wait_until
from harness import expect, now
from nat import MIB, Scenario
from network import Network

# The speed of a relayed transfer, as a share of a direct one.
SPEED = 0.8


def limit_rate(host, rate):
    """Limits the link of a public host or a router in both directions. `rate` has tc's syntax."""
    shaping = "root", "tbf", "rate", rate, "burst", "128k", "latency", "50ms"
    subprocess.run(["tc", "qdisc", "add", "dev", host.name, *shaping], check=True)
    subprocess.run(host.command("tc", "qdisc", "add", "dev", "eth0", *shaping), check=True)


def transfer_rate(scenario, is_relayed):
    """Bytes a second of a large transfer between two nodes, all of whose links have 100 Mbit/s."""
    relay, homes = scenario.server(), [scenario.home() for _ in range(2) if is_relayed]
    ends = (
        [scenario.on(*home.hosts) for home in homes]
        if is_relayed
        else [scenario.server() for _ in range(2)]
    )
    for host in (
        relay.host,
        *(home.router for home in homes),
        *(end.host for end in ends if not is_relayed),
    ):
        limit_rate(host, "100mbit")
    scenario.form(relay, ends, "--space 1MB")
    suspicions = lambda: sum(
        machine.status()["counters"]["suspicions"] for machine in (relay, *ends)
    )
    received = lambda: ends[1].metric("block_bytes_received_total")
    size, before = 256 * MIB, suspicions()
    with ThreadPoolExecutor(1) as thread:
        upload = thread.submit(scenario.s3, ends[0], "PUT", "large", os.urandom(size), timeout=120)
        wait_until("the transfer begins", lambda: received() > MIB)
        began, first = now(), received()
        wait_until("the transfer ends", lambda: received() >= size)
        rate = (size - first) / (now() - began)
    expect(upload.result().status == 200, f"the upload got {upload.result().status}")
    expect(
        (relay.metric("relayed_bytes_total") > size) == is_relayed,
        "the transfer took the wrong path",
    )
    scenario.check("suspicions during the transfer", suspicions() - before, suspicions() == before)
    for machine in relay, *ends:
        machine.kill()
    return rate


def speed(scenario):
    direct, relayed = (
        transfer_rate(scenario, is_relayed) * 8 / 1e6 for is_relayed in (False, True)
    )
    figures = f"{relayed:.1f} against {direct:.1f} Mbit/s, or {relayed / direct:.2f}"
    scenario.check("the relayed speed", figures, relayed >= SPEED * direct)


def main():
    parser = argument_parser(__doc__, "release")
    parser.add_argument(
        "--timed",
        action="store_true",
        help="fail if the speed misses its goal, or a node is suspected",
    )
    arguments = parser.parse_args()
    with Scenario(Network(), arguments) as scenario:
        speed(scenario)


if __name__ == "__main__":
    main()
