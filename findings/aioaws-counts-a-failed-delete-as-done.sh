#!/usr/bin/env bash
# aioaws 0.15.1: S3 answers a request to delete several objects with 200, and says for each key whether it was deleted
# or met an error. The client raises nothing and returns both kinds in one list, so the caller gets the same result
# whether an object is gone or still there.
#
# Seen: b is deleted: returns a b
#       b meets an error: returns a b
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile aioaws==0.15.1 httpx==0.29.0
env/bin/python - <<'PY' | tee seen
import asyncio
import httpx
from aioaws.s3 import S3Client, S3Config

async def delete(outcome):
    answer = ('<DeleteResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
              f"<Deleted><Key>a</Key></Deleted>{outcome}</DeleteResult>")
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, text=answer))) as http:
        return await S3Client(http, S3Config("a", "b", "us-east-1", "bucket")).delete("a", "b")

error = "<Error><Key>b</Key><Code>InternalError</Code><Message>Try again.</Message></Error>"
print("b is deleted: returns", *asyncio.run(delete("<Deleted><Key>b</Key></Deleted>")))
print("b meets an error: returns", *asyncio.run(delete(error)))
PY
[ "$(cat seen)" = "b is deleted: returns a b
b meets an error: returns a b" ]
