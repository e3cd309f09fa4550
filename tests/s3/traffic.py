"""Loads three nodes, and compares their statistics and their access logs with what was sent.

    tests/s3/run traffic.py --binary FILE [PART...]

`tests/install traffic` installs what it needs. It prints the memory and the speed that the statistics cost.
"""

import argparse
import collections
import http.server
import json
import random
import re
import signal
import socket
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
from harness import expect, now, peak_mib, wait_until
from nodes import FOLDER, Node, network

PAGE = b"x" * 1000
# So many requests are sent at once on a connection.
PIPELINE = 10


class Origin(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nCache-Control: max-age=3600\r\nContent-Length: %d\r\n\r\n%s" % (len(PAGE), PAGE))


def publish(node, site):
    """Creates a site that answers every path with the same page."""
    folder = FOLDER / "page"
    folder.mkdir(exist_ok=True)
    (folder / "index.html").write_bytes(PAGE)
    (folder / "_redirects").write_text("/* /index.html 200\n")
    node.output("publish", folder, site, "--domain", f"{site}.example.org")


def visit(nodes, site, paths, rate=1e9):
    """Sends each path once, spread over the nodes, and at most so many a second. Returns the rate that it has reached."""
    began, connections = now(), nodes * 2
    headers = f"Host: {site}.example.org\r\nReferer: https://blog.example/S3cret\r\nUser-Agent: a \"quoted\" name\r\n\r\n"

    def send(number):
        share = paths[number :: len(connections)]
        with socket.create_connection(connections[number].authority.split(":"), 60) as connection:
            for at in range(0, len(share), PIPELINE):
                time.sleep(max(0, began + at * len(connections) / rate - now()))
                batch, received = share[at : at + PIPELINE], b""
                connection.sendall("".join(f"GET {path} HTTP/1.1\r\n{headers}" for path in batch).encode())
                while received.count(PAGE) < len(batch):
                    received += (more := connection.recv(1 << 16))
                    expect(more, "the connection has ended")

    with ThreadPoolExecutor(len(connections)) as pool:
        list(pool.map(send, range(len(connections))))
    return len(paths) / (now() - began)


def traffic(node, site):
    return json.loads(node.output("traffic", site, "--json"))


def totals():
    nodes = network()
    publish(nodes[0], "www")
    # Zipf's law, over far more paths than a list keeps.
    paths = random.Random(1).choices([f"/page/{rank}" for rank in range(50_000)], [1 / rank for rank in range(1, 50_001)], k=300_000)
    visit(nodes, "www", paths)

    def check():
        for node in nodes:
            wait_until("all nodes are counted", lambda: not node.ask("GET", "/-/traffic")["missing"], pause=0.5)
            found = traffic(node, "www")
            expect([found["totals"]["requests"], found["totals"]["bytes"]] == [len(paths), len(paths) * len(PAGE)], found["totals"])
            for entry, (path, count) in zip(found["top"]["paths"][:20], collections.Counter(paths).most_common(20), strict=True):
                # In a slow run, even a frequent path may be rare in one period, and lose its place there. The node must say so.
                is_right = entry["name"] == path and 0 <= count - entry["requests"] <= entry["uncertainty"] <= count / 100
                expect(is_right, f"{path} had {count} requests, and the list has {entry}")

    check()
    for node in nodes:
        node.stop(signal.SIGTERM)
        node.start()
        wait_until("it is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200)
    check()
    visit(nodes, "www", paths[:3000])
    paths += paths[:3000]
    time.sleep(60)
    nodes[2].stop()
    said = nodes[0].command("traffic", "www")
    expect("at 2 of 3 nodes" in said.stdout and nodes[2].url in said.stderr, said)
    nodes[2].start()
    check()


def memory():
    node = Node()
    publish(node, "www")
    visit([node], "www", ["/"] * 10_000)
    # This resets the peak to the present size, so that an earlier peak hides no growth.
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    before = peak_mib(node.process)
    visit([node], "www", [f"/{number:0100}?id={number}" for number in range(1_000_000)])
    expect(traffic(node, "www")["totals"]["requests"] == 1_010_000, "requests are missing")
    added = peak_mib(node.process) - before
    print(f"  a million distinct URLs add {max(0, added):.1f} MiB to the node's {before:.0f} MiB")
    expect(added <= 32, "that is too much")
    node.destroy()


def logs():
    nodes, count = network(), 306_000
    for form in "json", "combined":
        publish(nodes[0], form)
        nodes[0].output("access-log", "set", form, "--to", "logs", "--format", form)
        time.sleep(2)
        rate = visit(nodes[:1] * 8, form, [f"/page/{number}?token=S3cret" for number in range(count)], 5100)
        time.sleep(35)
        nodes[1].output("get", f"logs/access-logs/{form}/site/", "-o", f"{FOLDER / form}/")
        files = [*(FOLDER / form).glob("*/*")]
        expect(not any(b"S3cret" in file.read_bytes() for file in files), "a log has a secret")
        if form == "json":
            [found] = duckdb.sql(f"SELECT count(*), count(DISTINCT path), sum(bytes) FROM '{FOLDER}/json/*/*.jsonl'").fetchall()
        else:
            report = json.loads(subprocess.check_output(["goaccess", *files, "--log-format=COMBINED", "--no-progress", "-o", "json"]))
            found = tuple(report["general"][name] for name in ("valid_requests", "unique_files", "bandwidth"))
            expect(report["referring_sites"]["data"][0]["data"] == "blog.example", report["referring_sites"])
            [rows] = duckdb.sql(f"SELECT count(*) FROM read_csv('{FOLDER}/combined/*/*.log', delim = ' ', header = false)").fetchall()
            expect(rows == (count,), rows)
        print(f"  {form}: {rate:.0f} requests a second at one node; {found[0]} lines of {count} in {len(files)} files")
        counted = traffic(nodes[2], form)
        expect(found == (count, count, count * len(PAGE)), found)
        expect((counted["totals"]["requests"], counted["dropped_log_lines"]) == (count, 0), counted["totals"])


def speed():
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    nodes = Node(), Node("--no-statistics")
    for node in nodes:
        node.output("site", "create", "www", "--domain", "www.example.org", "--origin", f"http://127.0.0.1:{origin.server_port}")
        visit([node], "www", [f"/{number}" for number in range(1, 4001)])

    def rate(node):
        headers = "-H", "Host: www.example.org", "-H", "Referer: https://blog.example/"
        said = subprocess.check_output(["wrk", "-t1", "-c32", "-d1", *headers, "-s", FOLDER / "paths.lua", node.url], text=True)
        expect("Non-2xx" not in said, said)
        return float(re.search(r"Requests/sec: +(\S+)", said)[1])

    for urls in 1, 4000:
        (FOLDER / "paths.lua").write_text(f'function request() return wrk.format("GET", "/" .. math.random({urls})) end')
        # The speed of a machine drifts by more than the statistics cost. So rounds are short, and each node is first in half.
        rounds = [[*map(rate, nodes[::order])][::order] for order in (1, -1) * 20]
        low, median, high = statistics.quantiles(on / off for on, off in rounds)
        print(f"  hits of {urls} URLs: {median:.2f} of the rate without statistics (quartiles {low:.2f} and {high:.2f}),",
              f"{statistics.median(on for on, _ in rounds):.0f} a second")


PARTS = {part.__name__: part for part in (speed, memory, totals, logs)}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=Node.binary)
    parser.add_argument("parts", nargs="*", default=PARTS, help=", ".join(PARTS))
    options = parser.parse_args()
    Node.binary = options.binary
    for name in options.parts:
        print(name, flush=True)
        PARTS[name]()
