"""Loses files for good, and checks that the alert fires within a minute in a real Prometheus.

First, two of five nodes are destroyed with copies=2, and forgotten. Then the block folder of a single node is removed
while the node is stopped. Prometheus runs with the configuration and the rules in deploy/, and must also accept every
query of the dashboard. Needs the program `prometheus`. tests/swarm/tests/scenarios/loss.rs checks what the nodes
themselves report.
"""

import json
import random
import re
import shutil
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

from client import Client
from cluster import Cluster, argument_parser, wait_until
from harness import expect, now
from network import Network

DEPLOY = Path(__file__).parents[2] / "deploy"
PROMETHEUS = "127.0.0.1:9090"
ALERT = "GossipCdnFilesLost"
# Seconds from the loss until the operator must know.
LIMIT = 60
# Small blocks are stored in the database, and large ones as files.
SIZES = 1000, 100_000, 100_000
OBJECTS = {f"key{number}": random.randbytes(SIZES[number % len(SIZES)]) for number in range(90)}


def query(expression):
    """The series that Prometheus finds, or `None` while it is starting."""
    answer = Client(PROMETHEUS, 30).send("GET", f"/api/v1/query?{urlencode({'query': expression})}")
    expect(answer.status not in (400, 422), f"Prometheus rejects {expression}: {answer.body}")
    return json.loads(answer.body)["data"]["result"] if answer.status == 200 else None


def firing():
    return sorted({series["metric"]["alertname"] for series in query('ALERTS{alertstate="firing"}')})


@contextmanager
def prometheus(cluster):
    """Sets up Prometheus as deploy/README.md says."""
    folder = cluster.folder / "prometheus"
    shutil.copytree(DEPLOY / "prometheus", folder)
    key = json.loads(cluster.nodes[0].output("key", "create", "prometheus", "--may", "metrics", "--json"))
    (folder / "gossip-cdn.key").write_text(f"{key['id']}:{key['secret']}\n")
    config, targets = folder / "prometheus.yml", json.dumps([node.authority for node in cluster.nodes])
    config.write_text(re.sub("targets: .*", f"targets: {targets}", config.read_text()))
    flags = f"--config.file={config}", f"--storage.tsdb.path={folder}/data", f"--web.listen-address={PROMETHEUS}"
    with open(folder / "log", "w") as log, subprocess.Popen(["prometheus", *flags], stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


def fill(cluster):
    """Uploads the objects, and waits until Prometheus hears from every node that they are safe."""
    for number, (key, content) in enumerate(OBJECTS.items()):
        node = cluster.nodes[number % len(cluster.nodes)]
        expect(node.client().s3("PUT", key, content).status == 200, f"the upload of {key} failed")
    wait_until("the copies are made", lambda: all(node.has_repaired() for node in cluster.nodes))
    safe = f'gossip_cdn_files{{state="replicated"}} == {len(OBJECTS)}'
    wait_until("Prometheus has scraped every node", lambda: len(query(safe) or []) == len(cluster.nodes))
    expect(not firing(), f"alerts fire in a healthy network: {firing()}")


def check_dashboard():
    """The lowest bar for a panel: Prometheus accepts its queries."""
    panels = json.loads((DEPLOY / "grafana/dashboard.json").read_text())["panels"]
    for target in (target for panel in panels for target in panel.get("targets", [])):
        query(target["expr"].replace("$job", "gossip-cdn").replace("$instance", ".*").replace("$__rate_interval", "1m"))


def check_alert(node, since):
    wait_until(f"{ALERT} fires", lambda: ALERT in firing())
    print(f"  after {now() - since:.1f} s, these alerts fire: {', '.join(firing())}")
    expect(now() - since <= LIMIT, f"that took more than {LIMIT} s")
    counted = int(query('max(gossip_cdn_files{state="lost"})')[0]["value"][1])
    listed = len(node.output("ls", "--lost").splitlines()[1:])
    expect(counted == listed, f"Prometheus counts {counted} lost files, but the node lists {listed}")


def destroy_two_of_five(cluster):
    survivors, victims = cluster.nodes[:3], cluster.nodes[3:]
    ids = [node.status()["id"] for node in victims]
    for node in victims:
        node.destroy()
    wait_until("the destroyed nodes are declared dead", lambda: all(survivors[0].state_of(id) == "dead" for id in ids))
    since = now()
    survivors[0].output("forget", *ids, "--yes")
    check_alert(survivors[0], since)


def remove_block_folder(cluster):
    (node,) = cluster.nodes
    node.stop(signal.SIGTERM)
    shutil.rmtree(node.data / "blocks")
    since = now()
    node.start()
    check_alert(node, since)


def main():
    binary, network = argument_parser(__doc__, "debug").parse_args().binary, Network()
    for size, lose in (5, destroy_two_of_five), (1, remove_block_folder):
        print(lose.__name__.replace("_", " "))
        with Cluster(network.add_hosts(size), binary) as cluster, prometheus(cluster):
            cluster.nodes[0].output("settings", f"copies={min(size, 2)}", "--yes")
            fill(cluster)
            check_dashboard()
            lose(cluster)


if __name__ == "__main__":
    main()
