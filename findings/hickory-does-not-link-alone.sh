#!/usr/bin/env bash
# A program whose only dependency is hickory-proto 0.26.4, with its default features, does not link if it parses the
# value of a record.
#
# The library uses once_cell with the feature `critical-section`, which is for machines without an operating system, and
# its own feature `std` does not turn on that of once_cell. Larger programs work because another dependency does.
#
# Output seen: "undefined symbol: _critical_section_1_0_acquire". With once_cell as a second dependency: "192.0.2.1".
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'hickory-proto = "=0.26.4"' >>Cargo.toml
cat >src/main.rs <<'END'
use hickory_proto::rr::{RData, RecordType};

fn main() {
    println!("{}", RData::try_from_str(RecordType::A, "192.0.2.1").unwrap());
}
END
cargo build --quiet --target-dir target 2>errors && exit 1
grep -m 1 -o 'undefined.*_critical_section_1_0_acquire' errors
echo 'once_cell = "=1.21.4"' >>Cargo.toml
cargo run --quiet --target-dir target | grep -Fx 192.0.2.1
