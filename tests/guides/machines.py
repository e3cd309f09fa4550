"""A small Internet for the guides: Debian machines, DNS, a certificate authority, and a NAT router.

It must run as the first process of new mount, network and PID namespaces, which `run` creates.
"""

import json
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from internet import RESOLVER, Dns

# Where the machines see the files that the test shares with them.
SHARED = "/mnt/shared"


def sh(script, enter=(), check=True, stdin=""):
    """Runs a shell script, and returns its output and errors as one text."""
    result = subprocess.run([*enter, "bash", "-euo", "pipefail", "-c", script], input=stdin, text=True,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace")
    assert result.returncode == 0 or not check, f"exit code {result.returncode} from\n{script}\n{result.stdout}"
    return result.stdout


def eventually(action, seconds=120):
    """Repeats an action until it raises no AssertionError, and returns its result."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return action()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


def own_cgroups():
    """The folders of this process in the cgroup hierarchies that systemd manages."""
    paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    mounts = {"": "unified", "name=systemd": "systemd"} if "name=systemd" in paths else {"": ""}
    return [Path("/sys/fs/cgroup", mount, paths[name].lstrip("/")) for name, mount in mounts.items() if name in paths]


class Internet:
    """One /24 network. This process has the address .254 in it, and runs the servers that no guide sets up."""

    def __init__(self, folder, shared, prefix):
        self.folder, self.shared, self.prefix = folder, shared, prefix
        self.address = f"{prefix}.254"
        self.machines, self.cgroups = {}, []
        sh(f"""mount -t tmpfs run /run
            ip link set lo up
            ip link add name internet type bridge
            ip address add {self.address}/24 dev internet
            ip link set internet up
            cd {folder}
            openssl req -x509 -newkey rsa:2048 -nodes -keyout pebble.key -out pebble.pem -subj /CN=pebble \
                -addext subjectAltName=IP:{self.address} -addext basicConstraints=CA:FALSE""")
        (folder / "pebble.json").write_text(json.dumps({"pebble": {
            "listenAddress": ":14000", "managementListenAddress": ":15000", "tlsPort": 443,
            "certificate": "pebble.pem", "privateKey": "pebble.key"}}))
        self.dns = Dns(folder)
        self.serve("pebble", f"PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver {RESOLVER}:53")
        root = eventually(lambda: sh("curl -fsk --noproxy '*' https://127.0.0.1:15000/roots/0"))
        self.authorities = root + (folder / "pebble.pem").read_text()

    def serve(self, name, command):
        with open(self.folder / f"{name}.log", "w") as log:
            return subprocess.Popen(["bash", "-c", command], cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log,
                                    stderr=log)

    def point(self, name, *hosts):
        """Replaces the address records of a name. A host is the last number of its address."""
        self.dns.publish(*(f"{name}. A {self.prefix}.{host}" for host in hosts))

    def plug(self, namespace, host):
        sh(f"""ip netns add {namespace}
            ip link add name to{host} master internet up type veth peer name eth0 netns {namespace}
            ip -n {namespace} address add {self.prefix}.{host}/24 dev eth0
            ip -n {namespace} link set lo up
            ip -n {namespace} link set eth0 up
            ip -n {namespace} route add default via {self.address}""")

    def add(self, name, host, behind_nat=False):
        if behind_nat:
            self.plug("router", host)
            sh(f"""ip netns add {name}
                ip -n router link add name lan up type veth peer name eth0 netns {name}
                ip -n router address add 192.168.1.1/24 dev lan
                ip -n {name} address add 192.168.1.2/24 dev eth0
                ip -n {name} link set lo up
                ip -n {name} link set eth0 up
                ip -n {name} route add default via 192.168.1.1
                ip netns exec router sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'
                ip netns exec router nft 'table ip nat {{
                    chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}; }}'""")
        else:
            self.plug(name, host)
        return self.boot(name)

    def boot(self, name):
        """Starts a machine with a fresh disk, in the network namespace of that name."""
        self.machines[name] = Machine(self, name)
        return self.machines[name]

    def close(self):
        # As the first process of a PID namespace, this reaches only the processes of the test.
        assert os.getpid() == 1
        os.kill(-1, signal.SIGKILL)
        for cgroup in self.cgroups:
            eventually(lambda: sh(f"find {cgroup} -depth -type d -delete"), 20)


class Machine:
    def __init__(self, internet, name):
        disk = Path(sh(f"mktemp -d -p {internet.folder}").strip())
        self.root = disk / "root"
        cgroups = [parent / f"guide-{disk.name}" for parent in own_cgroups()]
        internet.cgroups += cgroups
        sh(f"""cd {disk}
            mkdir upper work root containers {" ".join(map(str, cgroups))}
            mount -t overlay root -o lowerdir=/,upperdir=upper,workdir=work root
            cd root
            rm -rf etc/systemd/system/* etc/resolv.conf etc/hosts etc/gossip-cdn var/lib/gossip-cdn usr/sbin/policy-rc.d
            rm -rf var/lib/man-db/auto-update var/lib/apt/lists/* etc/apt/sources.list etc/apt/sources.list.d/*
            mkdir -p home/guide mnt/backups
            openssl rand -hex 16 > etc/machine-id
            echo {name} > etc/hostname
            echo '127.0.0.1 localhost' > etc/hosts
            echo 'nameserver {RESOLVER}' > etc/resolv.conf
            cat >> etc/ssl/certs/ca-certificates.crt
            cp {internet.shared}/*.deb home/guide/""", stdin=internet.authorities)
        join = "".join(f"echo $$ > {cgroup}/cgroup.procs; " for cgroup in cgroups)
        nspawn = internet.serve(name, f"""{join} SYSTEMD_NSPAWN_API_VFS_WRITABLE=network exec systemd-nspawn --quiet \
            -D {self.root} -M {name} --register=no --keep-unit --resolv-conf=off --link-journal=no --console=pipe \
            --network-namespace-path=/run/netns/{name} --bind {internet.shared}:{SHARED} \
            --bind {disk}/containers:/var/lib/containers --boot systemd.unit=basic.target""")
        self.init = int(eventually(lambda: sh(f"pgrep -x -P {nspawn.pid} systemd"), 30))
        self.enter = [shutil.which("nsenter"), "--target", str(self.init), "--all", "env", "-i", "--chdir=/home/guide",
                      "HOME=/home/guide", "LANG=C.UTF-8", f"PATH=/usr/local/bin:/usr/bin:{os.environ['PATH']}"]
        eventually(lambda: self.sh("systemctl is-active basic.target"), 60)

    def sh(self, script, **options):
        """Runs a script in the machine's terminal, which keeps its variables from one script to the next."""
        save = "{ export -p; for v in $(compgen -v | grep '^[a-z]'); do declare -p $v; done; } > ~/.variables"
        return sh(f"[ ! -e ~/.variables ] || . ~/.variables\n{script}\n{save}", self.enter, **options)

    def destroy(self):
        os.kill(self.init, signal.SIGKILL)
