"""Moves a script into network, mount and process namespaces of its own, which needs root.

There it can use any address and port, and no server outlives it. Import this before `nodes`, because the script starts
again.
"""

import os
import subprocess
import sys

if os.getpid() != 1:
    isolated = ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"]
    os.execvp("unshare", [*isolated, sys.executable, *sys.argv])

subprocess.check_call("ip link set lo up".split())


def add_address(address):
    subprocess.check_call(["ip", "address", "add", address, "dev", "lo"])
