#!/usr/bin/env bash
# libfaketime 0.9.10 (Debian 12), Python 3.11: with DONT_FAKE_MONOTONIC=1, which asks it to leave the monotonic clock
# alone, `time.sleep` raises an error. Python 3.11 sleeps until a time of that clock. So a test can shift the clock
# of a server, but not that of the script that waits for it.
#
# Seen: without the variable: slept; with it: OSError 22
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
apt-get download -qq libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb -x libfaketime_*.deb .
cat >sleep.py <<'PYTHON'
import time
try:
    time.sleep(0.1)
    print("slept")
except OSError as error:
    print("OSError", error.errno)
PYTHON
python=$(python3 -c 'import sys; assert sys.version_info >= (3, 11); print(sys.executable)')
shifted() { timeout 20 env LD_PRELOAD="$(echo "$folder"/usr/lib/*/faketime/libfaketime.so.1)" FAKETIME=+1d "$@" "$python" sleep.py; }
seen="without the variable: $(shifted DONT_FAKE_MONOTONIC=0); with it: $(shifted DONT_FAKE_MONOTONIC=1)"
echo "$seen"
[ "$seen" = "without the variable: slept; with it: OSError 22" ]
