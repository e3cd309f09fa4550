#!/usr/bin/env bash
# hickory-proto 0.26.4 misreads the decimal escapes of a zone file in a quoted string.
#
# By RFC 1035 section 5.1, `\059` is the byte 59, a semicolon. Tools write such escapes for bytes that are special or
# not printable. The library reports no error, and stores the UTF-8 of the character U+0509 in its place.
#
# Output seen for the TXT value "a\059b": [97, 212, 137, 98]. Expected: [97, 59, 98].
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'hickory-proto = "=0.26.4"' >>Cargo.toml
echo 'once_cell = "=1.21.4"' >>Cargo.toml
cat >src/main.rs <<'END'
use hickory_proto::rr::{RData, RecordType};

fn main() {
    if let RData::TXT(text) = RData::try_from_str(RecordType::TXT, r#""a\059b""#).unwrap() {
        println!("{:?}", text.txt_data[0]);
    }
}
END
seen=$(cargo run --quiet --target-dir target)
echo "$seen"
[ "$seen" = "[97, 212, 137, 98]" ]
