#!/usr/bin/env bash
# deltalake 1.7.0 writes a commit to S3 with `If-None-Match: *`. If S3 stores it and answers 500, as S3 may, the retry
# gets 412. deltalake takes its own commit for another writer's, and commits the same file again. A scan shows the row
# once, but the change feed shows it twice. With an application transaction, the call fails and there is one commit.
#
# Seen: plain: returned; versions [0, 1, 2]; scan [0, 1]; change feed [0, 1, 1]
#       named: CommitFailedError; versions [0, 1]; scan [0, 1]; change feed [0, 1]
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile deltalake==1.7.0 'moto[s3]==5.2.7' flask==3.1.3 flask-cors==6.0.1
env/bin/python - 2>/dev/null <<'PY' | tee seen
import multiprocessing
from arro3.core import Array, DataType, Table
from deltalake import CommitProperties, DeltaTable, QueryBuilder, Transaction, write_deltalake
from flask import request
from moto.server import create_backend_app
from werkzeug.serving import make_server

s3 = create_backend_app("s3")

@s3.after_request
def fail_after_storing(answer):
    if request.method == "PUT" and request.path.endswith("01.json") and answer.status_code == 200:
        answer.status_code = 500
    return answer

s3.test_client().put("/bucket")
server = make_server("127.0.0.1", 0, s3, threaded=True)
multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
options = {"endpoint": f"http://127.0.0.1:{server.port}", "allow_http": "true", "region": "us-east-1",
           "access_key_id": "a", "secret_access_key": "b"}
row = lambda number: Table.from_pydict({"n": Array([number], DataType.int64())})
column = lambda reader: sorted(reader.read_all()["n"].to_pylist())

for name, transactions in [("plain", None), ("named", [Transaction("writer", 1)])]:
    url, outcome = f"s3://bucket/{name}", "returned"
    write_deltalake(url, row(0), storage_options=options, configuration={"delta.enableChangeDataFeed": "true"})
    try:
        properties = CommitProperties(app_transactions=transactions)
        write_deltalake(url, row(1), storage_options=options, mode="append", commit_properties=properties)
    except Exception as error:
        outcome = type(error).__name__
    table = DeltaTable(url, storage_options=options)
    scan = column(QueryBuilder().register("t", table).execute("select n from t"))
    print(f"{name}: {outcome}; versions {list(range(table.version() + 1))}; scan {scan}; change feed {column(table.load_cdf(0))}")
PY
[ "$(cat seen)" = "plain: returned; versions [0, 1, 2]; scan [0, 1]; change feed [0, 1, 1]
named: CommitFailedError; versions [0, 1]; scan [0, 1]; change feed [0, 1]" ]
