#!/usr/bin/env bash
# aiohttp-s3-client 1.2.0: a page of an S3 list may hold fewer keys than were asked for, even none, and its token says
# that more follow. The client ends the list at such a page without an error. boto3 1.45.6 reads on.
#
# Seen: boto3: a b
#       aiohttp-s3-client: a
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile aiohttp-s3-client==1.2.0 boto3==1.45.6
env/bin/python - 2>/dev/null <<'PY' | tee seen
import asyncio
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs, urlsplit
import boto3
from aiohttp import ClientSession
from aiohttp_s3_client import S3Client

PAGES = [["a"], [], ["b"]]

class Bucket(BaseHTTPRequestHandler):
    def do_GET(self):
        at = int(parse_qs(urlsplit(self.path).query).get("continuation-token", ["0"])[0])
        more = at + 1 < len(PAGES)
        page = f"<KeyCount>{len(PAGES[at])}</KeyCount><IsTruncated>{str(more).lower()}</IsTruncated>"
        if more:
            page += f"<NextContinuationToken>{at + 1}</NextContinuationToken>"
        for key in PAGES[at]:
            page += (f"<Contents><Key>{key}</Key><LastModified>2024-01-01T00:00:00.000Z</LastModified>"
                     '<ETag>"tag"</ETag><Size>1</Size><StorageClass>STANDARD</StorageClass></Contents>')
        self.send_response(200)
        self.end_headers()
        space = "http://s3.amazonaws.com/doc/2006-03-01/"
        self.wfile.write(f'<ListBucketResult xmlns="{space}">{page}</ListBucketResult>'.encode())

server = HTTPServer(("127.0.0.1", 0), Bucket)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.server_port}"
s3 = boto3.client("s3", endpoint_url=url, aws_access_key_id="a", aws_secret_access_key="b")
pages = s3.get_paginator("list_objects_v2").paginate(Bucket="bucket")
print("boto3:", *[found["Key"] for page in pages for found in page.get("Contents", [])])

async def keys():
    async with ClientSession() as http:
        client = S3Client(url=url, session=http, access_key_id="a", secret_access_key="b", region="us-east-1")
        return [found.key async for page, _ in client.list_objects_v2(bucket="bucket") for found in page]

print("aiohttp-s3-client:", *asyncio.run(keys()))
PY
[ "$(cat seen)" = "boto3: a b
aiohttp-s3-client: a" ]
