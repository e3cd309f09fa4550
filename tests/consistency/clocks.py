"""Puts one of three clocks 400 days ahead or behind, and checks that no answer changes.

The clock is wrong for three seconds or from the node's start, at the leader or at another node. Dates, the ends of
locks and expiry must stay within five seconds of the truth, and `bucket restore` must be right. No upload or key may
end early, and `doctor` must name the node from both others.

With one or two nodes, a wrong clock must destroy nothing, whichever node stops or restarts.
"""

import base64
import hashlib
import itertools
import json
import random
import signal
import time
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime

from client import BUCKET, Client
from cluster import Cluster, argument_parser, wait_until
from harness import Connection, expect
from network import Network

DAY, TOLERANCE = 86_400, 5
JUMP, RETENTION = 400 * DAY, 30 * DAY
# libfaketime reads a new offset within a second.
LAG = 1.2
SETTINGS = {
    "versioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "object-lock": "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>",
    "lifecycle": "<LifecycleConfiguration><Rule><ID>week</ID><Status>Enabled</Status><Filter/><Expiration><Days>7</Days></Expiration>"
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>"
    "</LifecycleConfiguration>",
}


def native(node, method, path, body=None, key=None):
    """Sends a request of the native API, and repeats it while the node is unavailable."""

    def send():
        headers = {"authorization": f"Bearer {key or node.bearer}", "accept": "application/json"}
        answer = Connection(node.authority, 30).send(method, path, body, headers)
        return answer.status not in (503, 504) and answer

    return wait_until(f"{node} answers {method} {path}", send)


class Round:
    """What exists before a clock goes wrong, what is written meanwhile, and the checks of both."""

    def __init__(self, cluster, wrong, folder):
        self.wrong, self.folder, self.written = wrong, folder, []
        self.others = [node for node in cluster.nodes if node is not wrong]
        self.write(wrong, "changed", b"before")
        self.then = time.time() + 0.5
        time.sleep(1)
        issued = wrong.ask("POST", "/-/keys", {"may": ["read"], "seconds": 3600})
        self.key = f"{issued['id']}:{issued['secret']}"
        self.lasting, _ = self.upload(wrong, "1h")
        self.multipart = {"uploadId": wrong.client().s3("POST", f"{folder}/parts", query={"uploads": ""}).elements("UploadId")[0]}

    def write(self, node, name, body):
        began = time.time()
        expect(native(node, "PUT", f"/{BUCKET}/{self.folder}/{name}", body).status < 300, f"{node} has refused {name}")
        answer = self.others[0].client().s3("HEAD", f"{self.folder}/{name}")
        self.written.append((name, answer.headers["x-amz-version-id"], began, time.time()))

    def upload(self, node, life):
        """Returns the path of a blob that expires, and when its upload ended."""
        return "/blobs/" + json.loads(native(node, "POST", f"/blobs?expires={life}", b"brief").body)["id"], time.time()

    def act(self):
        """Runs while the clock is wrong."""
        self.write(self.wrong, "changed", b"during")
        self.write(self.others[0], "elsewhere", b"during")
        self.brief = self.upload(self.wrong, "8s")
        expect(native(self.wrong, "GET", self.lasting, key=self.key).status == 200, "a key or a blob has ended early")

    def check_diagnosis(self):
        for node in self.others:
            names = lambda: (ended := node.command("doctor")).returncode == 1 and f"the clock of {self.wrong.url} is" in ended.stdout
            wait_until(f"doctor at {node} names the clock", names)
        expect(b"wrong-clock" in self.wrong.request("GET", "/readyz", check=False).body, "the node is ready")
        expect(self.wrong.client().s3("GET", f"{self.folder}/changed").status == 503, "a right signature was not answered with 503")

    def check_expiry(self):
        path, uploaded = self.brief
        wait_until("the blob expires", lambda: native(self.others[0], "GET", path).status != 200)
        expect(abs(time.time() - uploaded - 8) < TOLERANCE, f"a blob for 8 s has lasted {time.time() - uploaded:.1f} s")
        return abs(time.time() - uploaded - 8)

    def check_versions(self):
        """Returns the greatest error of a time, in seconds."""
        errors = []
        for (name, version, began, ended), node in itertools.product(self.written, self.others):
            key, query = f"{self.folder}/{name}", {"versionId": version}
            expect(node.client().s3("DELETE", key, query=query).status == 403, f"the lock of {key} has ended")
            expect(self.wrong.client().s3("DELETE", key, query=query).status in (403, 503), f"the lock of {key} has ended")
            headers = node.client().s3("HEAD", key, query=query).headers
            date = parsedate_to_datetime(headers["last-modified"]).timestamp()
            until = datetime.fromisoformat(headers["x-amz-object-lock-retain-until-date"]).timestamp()
            errors += [max(began - moment, moment - ended, 0) for moment in (date, until - RETENTION)]
            expect(max(errors) < TOLERANCE, f"{key} was written at {began}, but has {dict(headers)}")
            expect(node.client().s3("GET", key).status == 200, f"{key} has expired")
        return max(errors)

    def check_restore(self):
        node, before_restores = self.others[1], time.time()
        for moment, content in (self.then, b"before"), (before_restores, b"during"):
            time.sleep(1.5)
            node.output("bucket", "restore", f"{BUCKET}/{self.folder}", "--at", datetime.fromtimestamp(moment, timezone.utc).isoformat())
            expect(node.client().s3("GET", f"{self.folder}/changed").body == content, f"the restore did not bring {content}")

    def check_afterwards(self):
        """Runs when the clock is right again."""
        parts = lambda: self.wrong.client().s3("GET", f"{self.folder}/parts", query=self.multipart).status
        wait_until("the upload is still there", lambda: parts() == 200, seconds=30)
        self.write(self.wrong, "afterwards", b"afterwards")
        for node in self.wrong, *self.others:
            expect(native(node, "GET", self.lasting, key=self.key).status == 200, "a key or a blob has ended early")
            wait_until(f"{node} knows of no wrong clock", lambda: not node.status()["time"]["wrong_clocks"])


def choose(cluster, is_leader):
    native(cluster.nodes[0], "PUT", f"/{BUCKET}/wake", b"wakes the leader")
    leader = wait_until("there is a leader", cluster.leader)
    return next(node for node in cluster.nodes if (node is leader) == is_leader)


def restart(node):
    node.stop(signal.SIGTERM)
    node.start()


def run(cluster, folder, offset, is_leader, is_from_start):
    wrong = choose(cluster, is_leader)
    each = Round(cluster, wrong, folder)
    wrong.set_clock(offset)
    if is_from_start:
        restart(wrong)
        while choose(cluster, True) is not wrong and is_leader:
            restart(choose(cluster, True))
        each.act()
    else:
        time.sleep(LAG)
        each.act()
        time.sleep(3 - LAG)
        wrong.set_clock(0)
    expiry = each.check_expiry()
    if is_from_start:
        each.check_diagnosis()
        each.check_versions()
        wrong.set_clock(0)
    each.check_restore()
    each.check_afterwards()
    where, when = "the leader" if is_leader else "another node", "from its start" if is_from_start else "for 3 s"
    print(f"{offset // DAY:+} days at {where}, {when}: dates and locks {each.check_versions():.1f} s off, expiry {expiry:.1f} s")


def run_without_network_time(cluster):
    """One voter is down, and one of the two others is behind. What that one writes must not expire early."""
    right, wrong, absent = cluster.nodes
    absent.stop()
    wrong.set_clock(-JUMP)
    wait_until("the time is unknown", lambda: wrong.status()["time"]["source"] == "unknown")
    expect(wrong.request("PUT", f"/{BUCKET}/refused", "bytes", check=False).status == 503, "a retention has begun")
    lasting, brief = (json.loads(native(wrong, "POST", f"/blobs?expires={life}", b"x").body)["id"] for life in ("1d", "3s"))
    late = Client(wrong.authority, 30, clock=lambda: time.time() - JUMP)
    multipart = {"uploadId": late.s3("POST", "undated", query={"uploads": ""}).elements("UploadId")[0]}
    wrong.set_clock(0)
    absent.start()
    # The first sweep of the multipart uploads follows a start.
    restart(wrong)
    wait_until("the brief blob expires", lambda: native(right, "GET", f"/blobs/{brief}").status != 200)
    expect(native(right, "GET", f"/blobs/{lasting}").status == 200, "a blob has expired early")
    expect(wrong.client().s3("GET", "undated", query=multipart).status == 200, "an upload has ended early")
    print("without the network's time no retention began, and nothing that was written then expired early")


def run_alone(node):
    """A single node cannot know the time, but it notices a jump."""
    for _ in range(5):
        blob = json.loads(native(node, "POST", "/blobs?expires=1h", b"x").body)["id"]
        time.sleep(random.random())
        node.set_clock(JUMP)
        wait_until("doctor warns of the jump", lambda: "has jumped" in node.command("doctor").stdout)
        time.sleep(2)
        expect(native(node, "GET", f"/blobs/{blob}").status == 200, "a blob has expired after the jump")
        node.stop()
        node.set_clock(0)
        node.start()
    node.stop()
    node.set_clock(JUMP)
    node.start()
    wait_until("doctor names the remedy", lambda: "data confirm-time" in node.command("doctor").stdout)
    expect(node.command("data", "confirm-time", "--yes").returncode == 4, "the right time has confirmed a wrong clock")
    time.sleep(2)
    expect(native(node, "GET", f"/blobs/{blob}").status == 200, "a blob has expired after a start with a wrong clock")
    node.ask("POST", time.strftime("/-/confirm-time?now=%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + JUMP)))
    wait_until("the blob expires", lambda: native(node, "GET", f"/blobs/{blob}").status != 200)
    print("a single node has let nothing expire after a jump, until the time was confirmed")


def configure(node, bucket, name, xml):
    digest = base64.b64encode(hashlib.md5(xml.encode()).digest()).decode()
    answer = node.client().s3("PUT", body=xml, headers={"content-md5": digest}, query={name: ""}, bucket=bucket)
    expect(answer.status == 200, answer)


def run_pair(cluster):
    """One of two clocks jumps ahead, and the other node gives up its vote when it stops."""
    wrong, right = cluster.nodes
    rule = "<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter/>{}</Rule></LifecycleConfiguration>"
    earlier = "<NoncurrentVersionExpiration><NoncurrentDays>60</NoncurrentDays></NoncurrentVersionExpiration>"
    native(wrong, "PUT", "/-/buckets/locked")
    configure(wrong, BUCKET, "lifecycle", rule.format("<Expiration><Days>30</Days></Expiration>"))
    for name, xml in (SETTINGS | {"lifecycle": rule.format(earlier)}).items():
        configure(wrong, "locked", name, xml)
    for path in [f"/{BUCKET}/{number}" for number in range(20)] + 2 * [f"/locked/{number}" for number in range(5)]:
        native(wrong, "PUT", path, random.randbytes(10))

    def check_after(seconds, node=wrong):
        time.sleep(seconds)
        counts = [len(json.loads(native(node, "GET", f"/-/versions/{bucket}").body)["versions"]) for bucket in (BUCKET, "locked")]
        expect(counts == [20, 10], f"of 20 objects and 10 locked versions, {counts} are left")

    def await_source(source):
        wait_until(f"the time is {source}", lambda: all(node.status()["time"]["source"] == source for node in cluster.running()))

    wrong.set_clock(JUMP)
    await_source("unknown")
    for restarts_too in False, True:
        right.stop(signal.SIGTERM)
        if restarts_too:
            restart(wrong)
        check_after(10)
        expect("data confirm-time" in wrong.command("doctor").stdout, "doctor does not name the remedy")
        expect(wrong.request("PUT", "/locked/refused", "bytes", check=False).status == 503, "a retention has begun")
        right.start()
        wait_until("both nodes vote", cluster.is_whole)
        check_after(3)
    wrong.set_clock(0)
    await_source("network")

    wrong.set_clock(JUMP)
    await_source("unknown")
    wrong.stop(signal.SIGTERM)
    await_source("disputed")
    expect(right.command("data", "confirm-time").returncode == 2, "the time was confirmed without a question")
    right.output("data", "confirm-time", "--yes")
    restart(right)
    await_source("own")
    check_after(3, right)
    print("two nodes have kept 20 objects and 10 locked versions while one clock was wrong and both restarted")


def main():
    options = argument_parser(__doc__, "debug").parse_args()
    network = Network()
    with Cluster(network.add_hosts(2), options.binary, has_fake_clocks=True) as cluster:
        run_pair(cluster)
    with Cluster(network.add_hosts(1), options.binary, has_fake_clocks=True) as cluster:
        run_alone(*cluster.nodes)
    with Cluster(network.add_hosts(3), options.binary, has_fake_clocks=True) as cluster:
        for name, xml in SETTINGS.items():
            configure(cluster.nodes[0], BUCKET, name, xml)
        for number, case in enumerate(itertools.product([JUMP, -JUMP], [True, False], [False, True])):
            run(cluster, f"round{number}", *case)
        run_without_network_time(cluster)


main()
