#!/usr/bin/env bash
# MinIO RELEASE.2025-01-20 stops listing the object report/page when an object named report is stored, and goes on
# serving both. In S3, these are two unrelated keys. So a tool that copies what is listed leaves report/page behind,
# and its comparison finds no difference.
#
# Seen:
#   listed before: report/page
#   listed after: report
#   report/page still reads: inner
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

keys() {
    s3 '' | grep -oP '(?<=<Key>)[^<]+' | xargs
}

s3 '' --request PUT
s3 /report/page --request PUT --data inner
before=$(keys)
s3 /report --request PUT --data outer
after=$(keys) content=$(s3 /report/page)
printf '%s\n' "listed before: $before" "listed after: $after" "report/page still reads: $content"
[ "$before, $after, $content" = "report/page, report, inner" ]
