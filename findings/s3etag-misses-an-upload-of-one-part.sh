#!/usr/bin/env bash
# s3etag 0.1.6 computes the entity tag that S3 gives a file, for the part size of the AWS tools, 8 MiB. boto3 1.45.6
# sends a file of exactly that size as a multipart upload of one part, whose tag ends in "-1". s3etag prints the plain
# MD5 for it, so a sound copy looks damaged. With a byte less or a byte more the tags agree.
#
# Seen: 8388607 bytes: stored as plain, computed as plain, equal: True
#       8388608 bytes: stored as -1, computed as plain, equal: False
#       8388609 bytes: stored as -2, computed as -2, equal: True
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile s3etag==0.1.6 boto3==1.45.6 'moto[s3]==5.2.7'
env/bin/python - <<'PY' | tee seen
import subprocess
from pathlib import Path
import boto3
from moto import mock_aws

with mock_aws():
    s3 = boto3.client("s3", region_name="us-east-1")
    s3.create_bucket(Bucket="bucket")
    for size in [2**23 - 1, 2**23, 2**23 + 1]:
        Path("file").write_bytes(bytes(size))
        s3.upload_file("file", "bucket", "file")
        stored = s3.head_object(Bucket="bucket", Key="file")["ETag"].strip('"')
        computed = subprocess.check_output(["env/bin/s3etag", "file"], text=True).split()[0]
        print(f"{size} bytes: stored as {stored[32:] or 'plain'}, computed as {computed[32:] or 'plain'},",
              f"equal: {stored == computed}")
PY
[ "$(cat seen)" = "8388607 bytes: stored as plain, computed as plain, equal: True
8388608 bytes: stored as -1, computed as plain, equal: False
8388609 bytes: stored as -2, computed as -2, equal: True" ]
