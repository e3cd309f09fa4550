#!/usr/bin/env bash
# redb 4.4.0 writes nearly every page of a commit twice if the changed pages exceed half of its cache, even if the keys
# are inserted in ascending order, so that the program never returns to a page. A page that was evicted is read and
# written again at the commit. So the bytes written double once a batch of scattered writes outgrows that half.
#
# Output seen, for 8 MB of pages: "cache of 64 MiB: 1.0 writes of each page", "cache of 4 MiB: 2.0 writes of each page".
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'redb = "=4.4.0"' >>Cargo.toml
cat >src/main.rs <<'END'
fn bytes_written() -> f64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

fn main() {
    for mib in [64, 4] {
        let database = redb::Builder::new().set_cache_size(mib << 20).create(format!("{mib}.redb")).unwrap();
        let (before, transaction) = (bytes_written(), database.begin_write().unwrap());
        let mut table = transaction.open_table(redb::TableDefinition::<u64, &[u8]>::new("rows")).unwrap();
        (0..2000).for_each(|key| drop(table.insert(key, &[0; 3000][..]).unwrap()));
        drop(table);
        transaction.commit().unwrap();
        println!("cache of {mib} MiB: {:.1} writes of each page", (bytes_written() - before) / (2000.0 * 4096.0));
    }
}
END
cargo run --quiet --target-dir target | tee output
grep -q '64 MiB: 1.0 ' output
grep -q ' 4 MiB: 2.0 ' output
