"""Creates and deletes a million distinct keys at three nodes, beside 100,000 live objects.

When the floor has passed, no tombstone and no block is left of them, and each folder is within 1.3 of its size before
the cycles. The recent log is full both times. Only the audit trail still has the deletes.

With `plain`, a fourth node was away meanwhile, and a fifth comes from an old copy of its folder. Both must drop what was
deleted, keep what is live, and end equal to the others.
With `versions`, each object gets a delete marker, and a lifecycle rule removes both after the clocks have jumped ahead.
With `multipart`, each object is a multipart upload of one part.
"""

import shutil
import signal
import subprocess

from bulk import CONNECTIONS, Bulk, rounds
from client import BUCKET
from cluster import Cluster, Member, argument_parser, wait_until
from harness import expect, now
from million import upload
from network import Network

LIMIT = 1.3
CHURNED = "churned"
# So many objects that the absent nodes have are deleted.
DOOMED = 1000
# The audit trail keeps 192 MiB of deletes in records of 128 KiB, and each start of a node begins a few more.
TRAIL_RECORDS = 1536 + 20
EXPIRY = """<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>
<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>
</Rule></LifecycleConfiguration>"""
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def put(bulk, keys):
    bulk.exchange(bulk.native("PUT", f"/{CHURNED}/{key}", f"{key:100}") for key in keys)


def put_in_parts(bulk, keys):
    s3 = lambda method, key, body=None, **query: bulk.s3(method, key, body, query=query, bucket=CHURNED)
    uploads = [answer.elements("UploadId")[0] for answer in bulk.exchange(s3("POST", key, uploads="") for key in keys)]
    parts = bulk.exchange(s3("PUT", key, f"{key:100}", partNumber=1, uploadId=upload) for key, upload in zip(keys, uploads))
    xml = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>"
    bulk.exchange(s3("POST", key, xml.format(part.headers["etag"]), uploadId=upload) for key, upload, part in zip(keys, uploads, parts))


def cycle(node, numbers, create=put):
    bulk = Bulk(node)
    for batch in rounds(numbers):
        keys = [f"{number:07}" for number in batch]
        create(bulk, keys)
        bulk.exchange(bulk.native("DELETE", f"/{CHURNED}/{key}") for key in keys)
        if batch[0] % 100_000 < CONNECTIONS:
            print(f"{now():.0f} s: {batch[0]} cycles")


def size(node):
    return int(subprocess.run(["du", "-sB1", "--exclude=reserve", node.data], capture_output=True).stdout.split()[0])


def await_equal(nodes, blobs, seconds):
    """Waits until the nodes have the same records: so many live blobs, and no tombstone."""

    def are_equal():
        statuses = [node.status() for node in nodes]
        wanted = blobs, 0, statuses[0]["root"]
        return all((status["blobs"], status["tombstones"], status["root"]) == wanted for status in statuses)

    wait_until(f"all nodes have {blobs} equal blobs, and no tombstone", are_equal, seconds=seconds, pause=1)


def await_blocks(nodes, blocks):
    wait_until(f"each node has {blocks} blocks", lambda: all(node.status()["blocks"] == blocks for node in nodes))


def send_away(cluster, hosts, blobs):
    """Returns two stopped nodes that have all records: a member, and one that was restored from its folder."""
    away = cluster.add_node(hosts[0], "--no-vote")
    cluster.nodes.remove(away)
    await_equal([away, *cluster.nodes], blobs, 600)
    away.stop(signal.SIGTERM)
    restored = Member(4, hosts[1], away.binary, cluster.folder)
    # It keeps its own runtime folder, because it gets another admin key.
    restored.environment = away.environment | restored.environment
    shutil.copytree(away.data, restored.data)
    subprocess.run([away.binary, "restore", "--in-place", "--data", restored.data], check=True, env=restored.environment)
    return [away, restored]


def check_return(cluster, absent, blobs):
    first = cluster.nodes[0]
    root = first.status()["root"]
    for node in absent:
        node.start("--no-vote")
    await_equal(cluster.nodes + absent, blobs, 600)
    expect(first.status()["root"] == root, "the records have changed")
    for node in absent:
        wait_until("the node serves", lambda: node.client().s3("GET", f"objects/{DOOMED:07}").status == 200)
        expect(node.client().s3("GET", f"objects/{0:07}").status == 404, f"{node} serves a deleted object")
        expect((dropped := node.status()["dropped"]) == DOOMED, f"{node} has dropped {dropped} objects; after few cycles the log suffices")
    print(f"{now():.0f} s: the node that was away and the one from a backup equal the others")


def run(cluster, hosts, options):
    first, patience = cluster.nodes[0], 180 + options.cycles / 100
    client, has_versions = first.client(), options.kind == "versions"
    for body, query in [(None, {})] + [(VERSIONING, {"versioning": ""}), (EXPIRY, {"lifecycle": ""})] * has_versions:
        expect(client.s3("PUT", body=body, query=query, bucket=CHURNED).status == 200, f"the bucket refuses {body}")
    upload(first, range(options.live + DOOMED))
    # Only tombstones may take space here.
    first.output("data", "settings", "trash=off")
    status = first.status()
    blobs, records = status["blobs"] - DOOMED, status["records"] - DOOMED
    await_blocks(cluster.nodes, options.live + DOOMED)
    before = [size(node) for node in cluster.nodes]
    absent = send_away(cluster, hosts, blobs + DOOMED) if options.kind == "plain" else []
    bulk = Bulk(first)
    for batch in rounds(range(DOOMED)):
        bulk.exchange(bulk.native("DELETE", f"/{BUCKET}/objects/{number:07}") for number in batch)
    cycle(first, range(options.cycles), put_in_parts if options.kind == "multipart" else put)
    for node in cluster.nodes * has_versions:
        node.stop(signal.SIGTERM)
    for node in cluster.nodes * has_versions:
        node.use_fake_clock(3 * 86_400)
        node.start()
    await_equal(cluster.nodes, blobs, patience)
    await_blocks(cluster.nodes, options.live)
    # Uploads and their parts are hidden records, which only this count includes.
    added = lambda: first.status()["records"] - records
    wait_until("only the audit trail has more records than before", lambda: added() <= TRAIL_RECORDS, seconds=patience, pause=1)
    print(f"{now():.0f} s: the nodes have {added()} records more than before")
    print(f"reconciliations that read all records: {[node.status()['counters']['fallbacks'] for node in cluster.nodes]}")
    ratios = lambda: [round(size(node) / earlier, 2) for node, earlier in zip(cluster.nodes, before)]
    try:
        wait_until("the folders have shrunk", lambda: max(ratios()) <= LIMIT, pause=5)
    finally:
        print(f"{now():.0f} s: the folders had {[bytes >> 20 for bytes in before]} MiB, and have {ratios()} of that")
    if absent:
        check_return(cluster, absent, blobs)
    cluster.nodes += absent


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("kind", choices=["plain", "versions", "multipart"])
    parser.add_argument("--cycles", type=int, default=1_000_000)
    parser.add_argument("--live", type=int, default=100_000)
    parser.add_argument("--keep-tombstones", default="60s", help="the setting of the nodes")
    options, hosts = parser.parse_args(), Network().add_hosts(5)
    cluster = Cluster(hosts[:3], options.binary)
    for node in cluster.nodes:
        # With fewer copies, the fourth node would take some over, and the folders would shrink for that reason.
        node.flags += ["--keep-tombstones", options.keep_tombstones, "--copies", "all"]
    with cluster:
        run(cluster, hosts[3:], options)


if __name__ == "__main__":
    main()
