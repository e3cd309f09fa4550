#!/usr/bin/env bash
# MinIO RELEASE.2025-01-20 returns the unchanged tags of a bucket in an order that varies from one read to the next,
# although it always returns those of an object in one order. So a tool that compares the documents sees a change.
#
# Seen:
#   bucket: kind owner, owner kind
#   object: kind owner
#
# Needs micromamba, python3 and curl 7.75 or later.
set -euo pipefail
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait "$server" || true; }; rm -rf "$work"' EXIT
micromamba create --quiet --yes --root-prefix "$work/root" --prefix "$work/env" --channel conda-forge \
    minio-server=2025.01.20.14.49.07 >/dev/null
address=127.0.0.1:$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
HOME=$work MINIO_BROWSER=off MINIO_UPDATE=off "$work/env/bin/minio" server "$work/data" --address "$address" >/dev/null 2>&1 &
server=$!

s3() {
    curl --silent --fail --retry 30 --retry-delay 1 --retry-connrefused --aws-sigv4 aws:amz:us-east-1:s3 \
        --user minioadmin:minioadmin --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "http://$address/files$1" "${@:2}"
}

orders() {
    for _ in $(seq 200); do
        s3 "$1?tagging=" | grep -oP '(?<=<Key>)[^<]+' | xargs
    done | sort --unique | paste --serial --delimiters , | sed 's/,/, /'
}

tags='<Tagging><TagSet><Tag><Key>kind</Key><Value>a</Value></Tag><Tag><Key>owner</Key><Value>b</Value></Tag></TagSet></Tagging>'
s3 '' --request PUT
s3 /report --request PUT --data text
for path in '' /report; do
    s3 "$path?tagging=" --request PUT --header 'content-type: application/xml' --data "$tags"
done
bucket=$(orders '') object=$(orders /report)
printf '%s\n' "bucket: $bucket" "object: $object"
[ "$bucket; $object" = "kind owner, owner kind; kind owner" ]
