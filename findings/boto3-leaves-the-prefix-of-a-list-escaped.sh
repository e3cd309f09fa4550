#!/usr/bin/env bash
# boto3 1.45.5 asks S3 to escape the names in a list, and decodes them for its caller. In version 1 of the list it
# decodes the keys but not the prefix, so no key begins with the prefix that it returns.
#
# Seen: list_objects: a%20b/ | a b/c
#       list_objects_v2: a b/ | a b/c
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile boto3==1.45.5
env/bin/python - 2>/dev/null <<'PY' | tee seen
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
import boto3

class Bucket(BaseHTTPRequestHandler):
    def do_GET(self):
        assert "encoding-type=url" in self.path
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult><EncodingType>url</EncodingType><Prefix>a%20b/</Prefix>"
                         b"<Contents><Key>a%20b/c</Key></Contents></ListBucketResult>")

server = HTTPServer(("127.0.0.1", 0), Bucket)
threading.Thread(target=server.serve_forever, daemon=True).start()
s3 = boto3.client("s3", endpoint_url=f"http://127.0.0.1:{server.server_port}", aws_access_key_id="a", aws_secret_access_key="b")
for name in ["list_objects", "list_objects_v2"]:
    page = getattr(s3, name)(Bucket="bucket", Prefix="a b/")
    print(f"{name}: {page['Prefix']} | {page['Contents'][0]['Key']}")
PY
[ "$(cat seen)" = "list_objects: a%20b/ | a b/c
list_objects_v2: a b/ | a b/c" ]
