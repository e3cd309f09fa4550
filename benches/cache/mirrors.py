"""Installs packages with apt and pip through the cache, and again at another node while the mirror
is stopped.
"""

import hashlib
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from servers import NAME, Files, Nodes

CONTROL = (
    "Package: greeting\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: greets\n"
)


class Mirrors(Nodes):
    def site(self):
        return "preset = 'mirror'\n" + super().site()


def run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def publish(mirror):
    source, package = mirror / "source", mirror / "greeting.deb"
    (source / "DEBIAN").mkdir(parents=True)
    (source / "DEBIAN/control").write_text(CONTROL)
    (source / "greeting.txt").write_text("hello")
    run("dpkg-deb", "--build", source, package)
    digest = hashlib.sha256(package.read_bytes()).hexdigest()
    (mirror / "Packages").write_text(
        f"{CONTROL}Filename: greeting.deb\nSize: {package.stat().st_size}\nSHA256: {digest}\n"
    )
    (mirror / "greeting").mkdir()
    with zipfile.ZipFile(mirror / "greeting/greeting-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("greeting.py", "hello = True")
        wheel.writestr(
            "greeting-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1\n"
        )
        wheel.writestr(
            "greeting-1.dist-info/WHEEL",
            "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        )
        wheel.writestr("greeting-1.dist-info/RECORD", "")


def install(port):
    """The clients use the node as their proxy, because the host name is in no DNS."""
    with tempfile.TemporaryDirectory() as folder:
        root, proxy, mirror = Path(folder), f"http://127.0.0.1:{port}", f"http://{NAME}/mirror/"
        for name in (
            "etc/apt",
            "var/lib/dpkg",
            "var/lib/apt/lists/partial",
            "var/cache/apt/archives/partial",
            "var/log/apt",
        ):
            (root / name).mkdir(parents=True)
        (root / "var/lib/dpkg/status").touch()
        (root / "etc/apt/sources.list").write_text(f"deb [trusted=yes] {mirror} ./\n")
        settings = (
            f'Dir "{root}"; Acquire::http::Proxy "{proxy}"; DPkg::Options {{ "--root={root}"; '
            f'"--force-not-root"; }};'
        )
        (root / "apt.conf").write_text(settings)
        for command in ["update", "--error-on=any"], ["install", "--yes", "greeting"]:
            run("env", f"APT_CONFIG={root}/apt.conf", "apt-get", *command)
        options = (
            "--no-cache-dir",
            "--disable-pip-version-check",
            "--proxy",
            proxy,
            "--trusted-host",
            NAME,
            "--index-url",
            mirror,
        )
        run(
            "env",
            "-i",
            "PIP_CONFIG_FILE=/dev/null",
            sys.executable,
            "-m",
            "pip",
            "install",
            *options,
            "--target",
            root / "python",
            "greeting",
        )
        assert (root / "greeting.txt").exists() and (root / "python/greeting.py").exists()


def mirrors():
    """apt and pip install through the cache"""
    with Files() as origin, Mirrors(origin) as nodes:
        publish(origin.root / "mirror")
        install(nodes.ports[0])
        print("  both have installed from the mirror")
        origin.stop()
        install(nodes.ports[1])
        print("  both have installed at another node, while the mirror was stopped")
