#!/usr/bin/env bash
# The zone file reader of domain 0.12.3 takes an `@` in the data of a record for an ordinary label.
#
# By RFC 1035 section 5.1, a free-standing `@` is the current origin, and `www CNAME @` is common in real zones. The
# library knows that only for the name of a record, and reports no error. It also refuses BIND's times with units.
#
# Output seen: "@.example.org.", and "refused" for `$TTL 1h`. Expected: "example.org." for both files.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'domain = { version = "=0.12.3", default-features = false, features = ["zonefile"] }' >>Cargo.toml
cat >src/main.rs <<'END'
use domain::zonefile::inplace::{Entry, Zonefile};

fn main() {
    for ttl in ["3600", "1h"] {
        let text = format!("$ORIGIN example.org.\n$TTL {ttl}\nwww IN CNAME @\n");
        match Zonefile::from(text.as_str()).next_entry() {
            Ok(Some(Entry::Record(record))) => println!("{}", record.data()),
            _ => println!("refused"),
        }
    }
}
END
seen=$(cargo run --quiet --target-dir target)
echo "$seen"
[ "$seen" = $'@.example.org.\nrefused' ]
