#!/usr/bin/env bash
# rustfs-erasure-codec 7.0.1 has a feature for each instruction set. On x86-64, `simd-ssse3` does not compile by itself,
# although `simd-accel`, which turns on all of them, does.
#
# Seen: simd-ssse3: does not compile; simd-accel: compiles
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cargo init -q --name finding --vcs none
cargo add -q rustfs-erasure-codec@=7.0.1

result() {
    if cargo check -q --features "rustfs-erasure-codec/$1" 2>errors; then
        echo "$1: compiles"
    elif grep -q 'could not compile .rustfs-erasure-codec' errors; then
        echo "$1: does not compile"
    fi
}

seen="$(result simd-ssse3); $(result simd-accel)"
echo "$seen"
[ "$seen" = "simd-ssse3: does not compile; simd-accel: compiles" ]
