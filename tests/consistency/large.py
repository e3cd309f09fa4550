"""Large files and uploads in parts, while nodes are destroyed, small, slow or cut off (proposal 0061).

Needs the clients of tests/s3 on the PATH, and `haproxy`, `rclone` and `docker-registry`. `tests/run release large`
sees to that.
"""

import base64
import contextlib
import hashlib
import http.client
import itertools
import json
import os
import random
import re
import subprocess
import uuid
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
from boto3.s3.transfer import TransferConfig
from client import BUCKET, KEY, SECRET
from cluster import Cluster, argument_parser
from harness import Connection, block_size, expect, now, peak_mib, wait_until
from network import CUT, Network

MIB, GIB = 1 << 20, 1 << 30
BALANCER, REGISTRY = "127.0.0.1:80", "127.0.0.1:5000"
ONLY_PATH = {"PATH": os.environ["PATH"]}
CASES = {}


def case(nodes):
    """Registers a function that takes a cluster that has not started, and the network. It returns what it has seen."""
    return lambda play: CASES.setdefault(play.__name__, (play, nodes))


def checked(answer, *statuses):
    expect(answer.status in (statuses or (200, 201, 204)), f"a request has failed with {answer.status}: {answer.body[:300]}")
    return answer


def noise(size):
    """So many random bytes, a MiB at a time. The same size gives the same bytes."""
    source = random.Random(size)
    return (source.randbytes(min(MIB, size - start)) for start in range(0, size, MIB))


def expect_bytes(answer, chunks, what):
    expect(answer.status == 200, f"{what} has the status {answer.status}")
    expect(all(answer.body.read(len(chunk)) == chunk for chunk in chunks) and not answer.body.read(), f"{what} has other bytes")


def begin(client, key):
    return {"uploadId": checked(client.s3("POST", key, query={"uploads": ""})).elements("UploadId")[0]}


def put_part(client, key, upload, number, body):
    tag = checked(client.s3("PUT", key, body, query={**upload, "partNumber": number})).headers["etag"]
    return f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"


def complete(client, key, upload, parts):
    checked(client.s3("POST", key, f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>", query=upload))


@contextlib.contextmanager
def running(command, log, **more):
    with open(log, "w") as output, subprocess.Popen(command, stdout=output, stderr=output, **more) as process:
        try:
            yield
        finally:
            process.kill()


def balancer(cluster):
    """HAProxy as docs/proxies.md configures it, without TLS."""
    page = (Path(__file__).parents[2] / "docs/proxies.md").read_text()
    config = re.sub(r".*(ssl crt|    server) .*\n", "", re.search(r"^## HAProxy.*?^```\n(.*?)^```", page, re.M | re.S)[1])
    servers = "".join(f"    server node{node.number} {node.authority} check\n" for node in cluster.nodes)
    (cluster.folder / "haproxy.cfg").write_text("global\n    maxconn 1000\n" + config + servers)
    return running(["haproxy", "-f", cluster.folder / "haproxy.cfg"], cluster.folder / "haproxy.log")


def registry(cluster):
    s3 = {"accesskey": KEY, "secretkey": SECRET, "region": "us-east-1", "regionendpoint": f"http://{BALANCER}", "bucket": BUCKET}
    (cluster.folder / "registry.yml").write_text(json.dumps({"version": "0.1", "http": {"addr": REGISTRY}, "storage": {"s3": s3}}))
    return running(["docker-registry", "serve", cluster.folder / "registry.yml"], cluster.folder / "registry.log", env=ONLY_PATH)


def run_client(*command):
    variables = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1", **ONLY_PATH}
    ended = subprocess.run(command, env=variables | {"HOME": command[-2].parent}, capture_output=True, text=True)
    expect(ended.returncode == 0, f"{command[0]} has failed: {ended.stderr[-2000:]}")


def with_aws(file):
    run_client("aws2", "--endpoint-url", f"http://{BALANCER}", "s3", "cp", file, f"s3://{BUCKET}/{file.name}")
    return file.name


def with_rclone(file):
    """rclone would upload less than 200 MiB in one request."""
    flags = "--s3-provider=Other", "--s3-env-auth", f"--s3-endpoint=http://{BALANCER}", "--s3-upload-cutoff=8M"
    run_client("rclone", *flags, "copyto", file, f":s3:{BUCKET}/{file.name}")
    return file.name


def with_registry(file):
    """Pushes a layer with the three requests of `docker push`, but never repeats one."""
    layer, client = file.read_bytes(), Connection(REGISTRY, 120)
    digest, following = hashlib.sha256(layer).hexdigest(), lambda answer: answer.headers["location"].split(REGISTRY)[1]
    begun = checked(client.send("POST", "/v2/image/blobs/uploads/"), 202)
    sent = checked(client.send("PATCH", following(begun), layer), 202)
    checked(client.send("PUT", f"{following(sent)}&digest=sha256:{digest}"), 201)
    return f"docker/registry/v2/blobs/sha256/{digest[:2]}/{digest}/data"


def expect_listed(nodes, key, upload):
    """Each node lists that upload and its part, or says that it cannot."""
    for client in (node.client() for node in nodes):
        uploads, parts = checked(client.s3("GET", query={"uploads": ""}), 200, 503), checked(client.s3("GET", key, query=upload), 200, 503)
        expect(uploads.status == 503 or upload["uploadId"] in uploads.elements("UploadId"), f"{client.authority} lacks an upload")
        expect(parts.status == 503 or parts.elements("PartNumber") == ["1"], f"{client.authority} lacks a part")


def upload_while_a_node_is_destroyed(cluster, clients):
    """Each client uploads a file. The node dies when it has received a random number of bytes, and is then replaced."""
    files, victim = [cluster.folder / uuid.uuid4().hex for _ in clients], random.choice(cluster.nodes)
    for file in files:
        file.write_bytes(random.randbytes(random.randrange(33 * MIB, 48 * MIB)))
    own = begin(victim.client(), "own")
    part = put_part(victim.client(), "own", own, 1, b"outlives its node")
    with ThreadPoolExecutor(len(clients)) as pool:
        received, moment = victim.received_bytes(), random.randrange(33 * MIB * len(clients) // 2)
        uploads = [pool.submit(client, file) for client, file in zip(clients, files)]
        wait_until("the moment has come", lambda: victim.received_bytes() > received + moment or uploads[0].done(), 300)
        victim.destroy()
        expect_listed(cluster.running(), "own", own)
        keys = [upload.result() for upload in uploads]
    complete(cluster.running()[0].client(), "own", own, [part])
    victim.start()
    wait_until("the node is replaced", cluster.is_whole, 180, 0.2)
    # A new node may get its vote before it has the records, without which it refuses clients.
    wait_until("the new node serves", lambda: victim.client().s3("HEAD", "own").status != 503)
    for key, file in zip(keys, files):
        expect_bytes(victim.client().s3("GET", key, streams=True), [file.read_bytes()], key)
        checked(victim.client().s3("DELETE", key))
        file.unlink()
    wait_until("the copies are rebuilt", lambda: all(node.has_repaired() for node in cluster.nodes), 180, 0.2)


@case(3)
def destroyed(cluster, _):
    cluster.start()
    clients = list(itertools.islice(itertools.cycle([with_aws, with_rclone, with_registry]), 100))
    with balancer(cluster), registry(cluster):
        wait_until("the registry answers", lambda: Connection(REGISTRY, 5).send("GET", "/v2/").status == 200)
        for first in range(0, len(clients), 5):
            upload_while_a_node_is_destroyed(cluster, clients[first : first + 5])
    return "100 uploads, five at a time; each time a node was destroyed"


def boto3_at(node):
    return boto3.client("s3", "us-east-1", endpoint_url=node.url, aws_access_key_id=KEY, aws_secret_access_key=SECRET)


@case(3)
def slow_link(cluster, _):
    node, file = cluster.start().nodes[0], cluster.folder / "file"
    file.write_bytes(b"".join(noise(200_000_000)))
    subprocess.run(node.host.command(*"tc qdisc add dev eth0 root tbf rate 4mbit burst 128k latency 200ms".split()), check=True)
    s3, began = boto3_at(node), now()
    s3.upload_file(file, BUCKET, "file", Config=TransferConfig(max_concurrency=1))
    seconds = now() - began
    node.destroy()
    wait_until("the others serve the file", lambda: cluster.nodes[1].client().s3("HEAD", "file").status == 200)
    expect_bytes(cluster.nodes[1].client().s3("GET", "file", streams=True), noise(200_000_000), "the file")
    return f"200 MB in {seconds:.0f} s, one part at a time"


@case(3)
def most_parts(cluster, _):
    """The parts are copies of seven objects, so the 49 GiB need no room."""
    clients, sources = [boto3_at(node) for node in cluster.start().nodes], [random.randbytes(5 * MIB + extra) for extra in range(7)]
    for number, body in enumerate(sources):
        clients[0].put_object(Bucket=BUCKET, Key=f"source{number}", Body=body)
    file, numbers = {"Bucket": BUCKET, "Key": "file"}, range(1, 10_001)
    upload = file | {"UploadId": clients[0].create_multipart_upload(**file, ChecksumAlgorithm="CRC32")["UploadId"]}

    def copy(number):
        part = clients[number % 3].upload_part_copy(**upload, PartNumber=number, CopySource=f"{BUCKET}/source{number % 7}")
        return {"PartNumber": number} | {name: part["CopyPartResult"][name] for name in ("ETag", "ChecksumCRC32")}

    with ThreadPoolExecutor(9) as pool:
        parts, began = list(pool.map(copy, numbers)), now()
    clients[1].complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    seconds, sums = now() - began, [base64.b64encode(zlib.crc32(body).to_bytes(4)).decode() for body in sources]
    for client in clients:
        page = lambda after: client.get_object_attributes(**file, ObjectAttributes=["ObjectParts"], PartNumberMarker=after)
        listed = [part["ChecksumCRC32"] for after in range(0, len(numbers), 1000) for part in page(after)["ObjectParts"]["Parts"]]
        expect(listed == [sums[number % 7] for number in numbers], "a node lists other checksums")
        for number in numbers[0], random.choice(numbers), numbers[-1]:
            part = client.get_object(**file, PartNumber=number, ChecksumMode="ENABLED")
            expect((part["Body"].read(), part["ChecksumCRC32"]) == (sources[number % 7], sums[number % 7]), f"part {number} is wrong")
    return f"10,000 parts were completed in {seconds:.1f} s, and every node has their checksums"


def put_in_parts(client, key, size):
    upload, chunks = begin(client, key), noise(size)
    bodies = iter(lambda: b"".join(itertools.islice(chunks, 8)), b"")
    complete(client, key, upload, [put_part(client, key, upload, number, body) for number, body in enumerate(bodies, 1)])


@case(5)
def larger_than_a_node(cluster, _):
    """Two copies of the larger file fill 80% of the network.

    Blocks are placed by their hashes, and a full node refuses uploads (proposal 0078). So the file needs hundreds of
    blocks: with only 64, the node that takes the upload would often get more than fit on it.
    """
    for node in cluster.nodes:
        node.flags += ["--space", "3GiB"]
    first, last = cluster.start().nodes[0], cluster.nodes[-1]
    first.output("settings", "copies=2")
    wait_until("all nodes know the layout", lambda: all(len(node.placement()["nodes"]) == 5 for node in cluster.nodes))
    length = lambda size: {"content-length": str(size)}
    ways = {
        "HTTP": lambda size: checked(first.client(120).native("PUT", f"/{BUCKET}/file", noise(size))),
        "S3": lambda size: checked(first.client(120).s3("PUT", "file", noise(size), length(size))),
        "S3 in parts": lambda size: put_in_parts(first.client(120), "file", size),
    }
    peaks = []
    for size in 256 * MIB, 6 * GIB:
        for way, upload in ways.items():
            # A node refuses an upload for which its peers have announced too little room.
            wait_until("the room is announced", lambda: all(node["room"] >= GIB for node in first.placement()["nodes"]))
            upload(size)
            expect_bytes(last.client().s3("GET", "file", streams=True), noise(size), f"the file of {way}")
            checked(last.client().s3("DELETE", "file"))
            last.output("trash", "empty", "--all", "--yes")
            wait_until("the blocks are freed", lambda: not any(node.status()["block_bytes"] for node in cluster.nodes), pause=0.1)
        peaks.append(max(peak_mib(node.process) for node in cluster.nodes))
    expect(peaks[1] < peaks[0] + 48, f"the most memory of a node has grown with the file: {peaks} MiB")
    return "a node had at most {:.0f} MiB of memory with 256 MiB, and {:.0f} MiB with 6 GiB".format(*peaks)


@case(3)
def cut_off(cluster, network):
    alone, *others = cluster.start().nodes
    heal, began = network.impair([(alone.host, other.host) for other in others], CUT), now()
    headers = {"authorization": f"Bearer {alone.bearer}", "accept": "application/json"}
    blob, seconds = json.loads(checked(alone.client(120).send("POST", "/blobs", noise(200 * MIB), headers)).body)["id"], now() - began
    heal()
    wait_until("all nodes have the blob", lambda: all(node.status()["block_bytes"] == 200 * MIB for node in cluster.nodes), 120, 0.1)
    for node in cluster.nodes:
        expect_bytes(node.client().send("GET", f"/blobs/{blob}", headers=headers, streams=True), noise(200 * MIB), f"the blob at {node}")
    return f"200 MiB were accepted in {seconds:.0f} s"


def vanish(node, key):
    """Sends more than a block of an upload, and hangs up."""

    def body():
        yield random.randbytes(17 * MIB)
        raise http.client.HTTPException

    node.client().s3("PUT", key, body(), {"content-length": str(40 * MIB)})


def churn(cluster, number, live):
    """One upload, which ends in one of several ways. `live` has the blocks of each key, by their sizes."""
    key, client = f"key{number % 20}", lambda: random.choice(cluster.nodes).client()
    first = client()
    if number % 25 == 0:
        return vanish(random.choice(cluster.nodes), key)
    upload, size = begin(first, key), random.choice([100, 100_000, 2 * MIB])
    sizes = [5 * MIB, size] if number % 10 == 1 else [size]
    for spare in range(1, random.randrange(1, 4)):
        put_part(client(), key, upload, spare, random.randbytes(size))
    parts = [put_part(client(), key, upload, part, random.randbytes(size)) for part, size in enumerate(sizes, 1)]
    if number % 3 == 0:
        return checked(client().s3("DELETE", key, query=upload))
    complete(client(), key, upload, parts)
    live[key] = sizes
    if number % 7 == 0:
        checked(client().s3("DELETE", key))
        del live[key]


def kill_during_an_upload(cluster, node):
    with ThreadPoolExecutor() as pool:
        received = node.received_bytes()
        pool.submit(node.client().s3, "PUT", "killed", noise(GIB), {"content-length": str(GIB)})
        wait_until("some blocks have arrived", lambda: node.received_bytes() > received + 56 * MIB)
        node.kill()
    node.start()
    wait_until("the node is back", lambda: cluster.is_whole() and node.client().s3("HEAD").status == 200)


@case(3)
def leftovers(cluster, _):
    cluster.start()
    live = {}
    for number in range(1000):
        if number % 100 == 50:
            kill_during_an_upload(cluster, random.choice(cluster.nodes))
        else:
            churn(cluster, number, live)
    cluster.nodes[0].output("trash", "empty", "--all", "--yes")
    blocks = [size for sizes in live.values() for size in sizes]
    counts = lambda node: (node.status()["blocks"], node.status()["block_bytes"], node.placement()["unfinished_bytes"])
    files = lambda node: sorted(size for file in node.data.glob("blocks/**/*") if (size := block_size(file.stat().st_size)) >= 2 * MIB)
    for node in cluster.nodes:
        wait_until(f"{node} keeps only live blocks", lambda: counts(node) == (len(blocks), sum(blocks), 0), 120, 0.1)
        wait_until(f"{node} has no other files", lambda: files(node) == sorted(size for size in blocks if size >= 2 * MIB), 120, 0.1)
        expect(not os.listdir(node.data / "tmp"), f"{node} has temporary files")
    return f"after 1,000 uploads, each node has the {len(blocks)} blocks of the {len(live)} live files"


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("names", nargs="*", metavar="CASE", help=f"any of: {', '.join(CASES)} (default: all)")
    options, network = parser.parse_args(), Network()
    for name in options.names or CASES:
        play, nodes = CASES[name]
        cluster, began = Cluster(network.add_hosts(nodes), options.binary), now()
        with contextlib.ExitStack() as stack:
            stack.push(cluster)
            print(f"{name}: {play(cluster, network)} ({now() - began:.0f} s)")


if __name__ == "__main__":
    main()
