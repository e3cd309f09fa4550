"""One function for each guide. It runs the guide's `sh` blocks in order, and checks what they promise.

A block's first line names its machines, as in `# On node2 and node3`. A block that is never run fails the test.
"""

import io
import re
import shutil
import signal
import sys
import time
import zipfile
from pathlib import Path

from blog import serve_wordpress
from machines import SHARED, Internet, eventually, sh

REPOSITORY = Path(__file__).resolve().parents[2]
NODES = ["node1", "node2", "node3"]
NETLIFY = """
[build]
command = "npm run build"
publish = "dist"

[[redirects]]
from = "/*"
to = "/index.html"
status = 200

[[headers]]
for = "/assets/*"
values = { Cache-Control = "public, max-age=31536000, immutable" }
"""


class Guide:
    def __init__(self, name, internet):
        self.text = text = (REPOSITORY / f"docs/guides/{name}.md").read_text()
        self.blocks = re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S)
        self.records = [block.splitlines() for block in re.findall(r"^```text\n(.*?)^```", text, re.M | re.S)]
        self.position = 0
        self.internet = internet

    def next(self, **options):
        """Runs the next block."""
        self.position += 1
        return self.run(self.position - 1, **options)

    def run(self, block, on=None, stdin="", **placeholders):
        # The only setting that the test adds: Pebble takes the place of Let's Encrypt.
        pebble = f"GOSSIP_CDN_ACME_DIRECTORY=https://{self.internet.address}:14000/dir\n"
        script = self.blocks[block].replace("GOSSIP_CDN_TLS_NAME=", pebble + "GOSSIP_CDN_TLS_NAME=")
        for placeholder, value in placeholders.items():
            assert placeholder in script, f"no {placeholder} in\n{script}"
            script = re.sub(rf"(?<![\w$]){placeholder}\b", value, script)
        names = on or re.findall(r"node\d|server|computer", script.splitlines()[0])
        assert names, f"a block must name its machines:\n{script}"
        output = ""
        for name in names:
            print(f"--- block {block + 1}, on {name}")
            output += (text := self.internet.machines[name].sh(script, stdin=stdin))
            print(text, end="")
        return output


def find(pattern, text):
    match = re.search(pattern, text, re.M)
    assert match, f"no {pattern} in\n{text}"
    return match[match.lastindex or 0]


def expect(machine, script, pattern, seconds=0):
    return eventually(lambda: find(pattern, machine.sh(script, check=False)), seconds)


def invitation(text):
    return find(r"gcdn1\S+", text)


def key(text):
    return find(r"(?:KEY_ID|ROOT_KEY)=(\S+)", text) + ":" + find(r"(?:ACCESS_KEY|ROOT_SECRET)=(\S+)", text)


def ready(*machines):
    for machine in machines:
        eventually(lambda: machine.sh("curl -fs 127.0.0.1:443/readyz || curl -fs 127.0.0.1:7701/readyz"))


def is_safe(machine):
    """Waits until three nodes are alive and vote, and `doctor` finds all copies and advises only a backup."""
    def check():
        report = machine.sh("gossip-cdn doctor")
        find(r"\Afine +data(?!.*being copied)", report)
        find(r"3 of 3 voters", report)
        assert "->" not in report.replace("-> run `gossip-cdn backup DIR`", ""), report
    eventually(check, 180)


def start_equal_nodes(guide):
    """Runs the blocks that create the network secret, start the nodes and list them. Returns the secret."""
    secret = find(r"^gcdn-secret-\w+$", guide.next())
    guide.next(NETWORK_SECRET=secret)
    eventually(lambda: find(r"(?s)(alive.*){3}", guide.run(guide.position)))
    guide.next()
    return secret


def photos(guide, internet):
    from browser import share_album
    from cameras import take_photos

    server = internet.add("server", 1)
    computer = internet.add("computer", 10)
    internet.point("photos.example.org", 1)
    computer.sh("mkdir holiday")
    album = computer.root / "home/guide/holiday"
    files = take_photos(album, 300)

    root_key = key(guide.next())
    eventually(lambda: computer.sh("curl -f https://photos.example.org/readyz"))
    expect(computer, "curl -sI http://photos.example.org/", "(?i)location: https://photos.example.org/")
    expect(server, "gossip-cdn doctor", "^fine +ready")
    share_album("photos.example.org", "203.0.113.1", root_key, files)
    expect(server, "gossip-cdn share photos/holiday/", "^https://photos.example.org/")
    guide.next()
    link = find(r"^https://\S+share\S+", guide.next(stdin=root_key + "\n"))
    computer.sh(f"curl -fs -o album.zip '{link}&zip'")
    with zipfile.ZipFile(io.BytesIO((album.parent / "album.zip").read_bytes())) as archive:
        assert sorted(map(archive.read, archive.namelist())) == sorted(path.read_bytes() for path in [*files, files[1]])
    status = "curl -s -o /dev/null -w '%{http_code}'"
    expect(computer, f"{status} https://photos.example.org/photos/holiday/IMG_0.jpg", "401")
    guide.next()
    computer.sh("gossip-cdn put holiday/ --to photos/holiday")
    assert "holiday/IMG_0.jpg" not in computer.sh("gossip-cdn ls photos/holiday")
    guide.next()
    expect(computer, f"{status} '{link}'", "40[13]|410")


def minio(guide, internet):
    nodes = [internet.add(name, host) for host, name in enumerate(NODES, 1)]
    for node in nodes:
        # Podman stands in for Docker. Inside a container, it cannot manage cgroups or create keyrings.
        node.sh(f"""ln -sf /usr/bin/podman /usr/local/bin/docker
            printf '%s\\n' '[containers]' 'cgroups="disabled"' 'keyring=false' 'default_ulimits=[]' \
                '[engine]' 'cgroup_manager="cgroupfs"' > /etc/containers/containers.conf
            docker load -i {SHARED}/*.image.tar""")
    shutil.copy(shutil.which("mc"), nodes[0].root / "usr/local/bin")
    sh("ip address add 10.0.0.9/24 dev internet")
    internet.serve("minio", "MINIO_ROOT_USER=minio MINIO_ROOT_PASSWORD=old-secret minio server minio-data")
    old = ":s3,provider=Minio,endpoint=\\'http://10.0.0.9:9000\\',access_key_id=minio,secret_access_key=old-secret:"
    nodes[0].sh("""mkdir -p old/{media/2026,logs}
        head -c 20M /dev/urandom > old/media/video.mp4
        for n in $(seq 50); do echo $n > "old/media/2026/grüße $n.txt"; echo $n > old/logs/$n.log; done""")
    eventually(lambda: nodes[0].sh(f"rclone copy old {old}; rclone mkdir {old}empty"))
    nodes[0].sh("""(export MC_HOST_old=http://minio:old-secret@10.0.0.9:9000
        mc mb --with-versioning old/notes
        for text in first second; do echo $text > note; mc cp note old/notes/; done
        mc admin user add old app app-secret
        mc admin policy attach old readwrite --user app)""")

    find(r"^[0-9a-f]{40}$", guide.next())
    ready(nodes[0])
    find("would copy 103 of 103", guide.next(MINIO_USER="minio", MINIO_PASSWORD="old-secret"))
    nodes[0].sh(f"rclone deletefile {old}logs/1.log")
    ctrl_c = {"gossip-cdn": "timeout --foreground --preserve-status --signal INT 20 gossip-cdn"}
    find("compared 102 versions in 4 buckets", guide.next(**ctrl_c))
    nodes[0].sh("rclone config create new s3 provider=Other access_key_id=admin secret_access_key=$GOSSIP_CDN_ROOT_SECRET")
    guide.next()
    guide.next()
    expect(nodes[0], "aws --endpoint-url http://10.0.0.1:7701 s3 ls s3://media/", "AccessDenied")
    find(r"bytes, 1 object", guide.next())
    guide.next()
    for node in nodes[1:]:
        node.sh("cat > gossip-cdn.env", stdin=nodes[0].sh("cat gossip-cdn.env"))
    guide.next()
    guide.next()
    ready(*nodes)
    eventually(lambda: find("3 of 3 voters", guide.run(guide.position)))
    eventually(lambda: find(r"^fine +data.*all their copies", guide.run(guide.position)))
    guide.next()

    nodes[0].sh("docker kill gossip-cdn")
    compare = "RCLONE_CONFIG_NEW_ENDPOINT=http://10.0.0.3:7701 rclone check --download old/media new:media"
    eventually(lambda: nodes[0].sh(compare))
    nodes[0].sh("aws --endpoint-url http://10.0.0.2:7701 s3 cp hello.txt s3://shop/again.txt")
    as_app = "MC_HOST_old=http://app:app-secret@10.0.0.9:9000 MC_HOST_new=http://app:app-secret@10.0.0.3:7701 mc"
    first = expect(nodes[0], f"{as_app} ls --versions old/notes", r"(\S+) v1 PUT")
    expect(nodes[0], f"{as_app} cat --version-id {first} new/notes/note", "^first$")
    # This is what starts Podman's containers after a reboot.
    nodes[0].sh("systemctl enable --now podman-restart")
    ready(nodes[0])


def site(guide, internet):
    nodes = [internet.add(name, host) for host, name in enumerate(NODES, 1)]
    computer = internet.add("computer", 10)
    internet.point("www.example.org", 1, 2, 3)
    internet.point("cdn.example.org", 1, 2, 3)
    internet.point("*.preview.example.org", 1, 2, 3)
    computer.sh("cat > netlify.toml", stdin=NETLIFY)
    computer.sh(f"""apt install -y ./*.deb
        ln -s {SHARED}/node_modules .
        echo '{{"scripts": {{"build": "vite build"}}}}' > package.json
        echo '<!doctype html><title>good</title><script type="module" src="/main.js"></script>' > index.html
        echo "document.body.append('$(seq -s ' ' 2000)')" > main.js""")

    def each_node_serves(path, pattern, options=""):
        for host in [1, 2, 3]:
            curl = f"curl -sS {options} --resolve www.example.org:443:203.0.113.{host} https://www.example.org{path}"
            found = expect(computer, curl, pattern, 60)
        return found

    guide.next()
    start_equal_nodes(guide)
    output = guide.next()
    for node in nodes:
        is_safe(node)
    for host in [1, 2, 3]:
        curl = f"curl -f --resolve cdn.example.org:443:203.0.113.{host} https://cdn.example.org/readyz"
        eventually(lambda: computer.sh(curl), 180)
    guide.next(stdin=key(output) + "\n")
    find("HTTP/2 200", guide.next())
    script = each_node_serves("/a/deep/link", r"/assets/[^\"]+\.js")
    for header in ["content-encoding: br", "immutable"]:
        each_node_serves(script, header, "-o /dev/null -D - -H Accept-Encoding:br")
    expect(computer, "curl -sI http://www.example.org/", "(?i)location: https://www.example.org/")

    computer.sh("sed -i s/good/bad/ index.html")
    guide.next(PASSWORD="open-sesame")
    preview = find(r"^https://new-menu\S+", guide.next())
    expect(computer, f"curl -fsS -u team:open-sesame {preview}a/deep/link", "bad", 180)
    expect(computer, f"curl -sSI {preview}", "^HTTP/2 401", 180)
    each_node_serves("/", "good")
    guide.next()
    each_node_serves("/", "bad")
    guide.next()
    each_node_serves("/", "good")


def cdn(guide, internet):
    nodes = [internet.add(name, host) for host, name in enumerate(NODES, 1)]
    computer = internet.add("computer", 10)
    root, log = serve_wordpress(internet, find(r"^```php\n(.*)", guide.text))
    style = root / "style.css"
    style.write_text("old")
    internet.point("origin.example.org", 254)
    internet.point("www.example.org", 254)

    def each_node_serves(text):
        for host in [1, 2, 3]:
            curl = f"curl -f --resolve www.example.org:443:203.0.113.{host} https://www.example.org/style.css"
            find(text, eventually(lambda: computer.sh(curl), 180))

    guide.next()
    start_equal_nodes(guide)
    ready(*nodes)
    guide.next()
    answers = guide.next().splitlines()
    assert len(answers) == 6 and all("hit" in answer for answer in answers[1::2]), answers
    assert log.read_text().count("style.css") == 1, log.read_text()

    delegation, switch = guide.records
    printed = guide.next()
    for record in delegation + switch:
        find(re.escape(" ".join(record.split())), printed)
    internet.dns.publish(*delegation)
    guide.next()
    guide.next()
    internet.dns.publish(*switch)
    eventually(lambda: find(r"(yes +yes\n.*){3}", guide.run(guide.position)))
    guide.next()
    expect(nodes[0], "gossip-cdn doctor", r"^fine +dns", 30)
    # The guide has only asked for the headers over HTTPS, which stores nothing.
    each_node_serves("old")
    style.write_text("changed")
    each_node_serves("old")
    find("3 of 3 nodes", guide.next())
    for _ in range(35):
        expect(computer, "curl -fsS https://www.example.org/", "Hello world!")
    for _ in range(18):
        expect(computer, "curl -fsS https://www.example.org/wp-login.php", 'action="https://www.example.org/wp-login.php"')
    # The checks of the test come last, so that they do not raise the hit rate.
    guide.next()
    output = guide.next()
    find(r"at 3 of 3 nodes(.|\n)*^hit rate +[5-9]\d", output)
    find(r"MISS.*\n18 .*/wp-login.php$", output)
    each_node_serves("changed")
    eventually(lambda: computer.sh(f"curl -fsS -u {key(output)} https://cdn.example.org/-/status"))


def nightly_backup_runs(machine):
    """Makes the timer believe that it has missed a night, and waits for a new backup."""
    timer, generations = "gossip-cdn-backup@mnt-backups-cdn.timer", machine.root / "mnt/backups/cdn/generations"
    before = max(generations.iterdir())
    machine.sh(f"""systemctl is-enabled {timer}
        systemctl stop {timer}
        touch --date '2 days ago' /var/lib/systemd/timers/stamp-{timer}
        systemctl start {timer}""")

    def is_added():
        assert max(generations.iterdir()) > before, machine.sh("journalctl -u 'gossip-cdn-backup@*'")
    eventually(is_added)
    expect(machine, "systemctl show -p ActiveState gossip-cdn-backup@mnt-backups-cdn", "=inactive", 30)


def operate(guide, internet):
    node1, node2, node3 = internet.add("node1", 1), internet.add("node2", 2), internet.add("node3", 3, behind_nat=True)
    internet.point("node1.example.org", 1)
    internet.point("node2.example.org", 2)
    # The next release is this one with a higher version number, so this tests the steps and not the compatibility.
    sh(f"""cd {internet.folder}
        dpkg-deb --raw-extract {internet.shared}/*.deb next
        sed -i '/^Version:/s/$/+next/' next/DEBIAN/control
        mkdir -p {internet.shared}/next
        dpkg-deb -Znone --build next {internet.shared}/next/package.deb""")

    install = guide.position
    guide.next()
    guide.next()
    join = guide.position + 1
    secret = start_equal_nodes(guide)
    expect(node1, "gossip-cdn member ls", "through a relay", 60)
    guide.next()
    for node in (node1, node2, node3):
        is_safe(node)
    me = key(guide.next())
    for name in ["node1", "node2"]:
        eventually(lambda: node3.sh(f"curl -fsS -u {me} https://{name}.example.org/-/health"))

    guide.next()
    query = "curl -s 127.0.0.1:9090/api/v1/"
    expect(node3, query + "query -d 'query=sum(up)'", r',"3"\]', 120)
    alerts = find(r'href="([^"]*)">Alerts<', node3.sh("curl -fsL 127.0.0.1:9090"))
    expect(node3, f"curl -f 127.0.0.1:9090{alerts}", "GossipCdnNodeDown")
    guide.next()
    find("/mnt/backups/cdn holds node1", guide.next())
    nightly_backup_runs(node1)

    node2.destroy()
    expect(node3, query + "alerts", "GossipCdnNodeDown", 90)
    expect(node1, "gossip-cdn doctor", "too few copies", 90)
    node3.sh("echo later > later.txt; gossip-cdn put later.txt --to test")
    node2 = internet.boot("node2")
    guide.run(install, on=["node2"])
    guide.run(join, on=["node2"], NETWORK_SECRET=secret)
    is_safe(node1)

    process = "systemctl show --property MainPID gossip-cdn-node"
    before = [node.sh(process) for node in (node1, node2, node3)]
    guide.next(NEW_PACKAGE=f"{SHARED}/next/package.deb")
    assert all(node.sh(process) != old for node, old in zip((node1, node2, node3), before)), "a node was not restarted"
    is_safe(node1)

    node1.sh("""systemctl kill --signal KILL gossip-cdn-node
        systemctl stop gossip-cdn-node
        rm -r /var/lib/gossip-cdn/*""")
    guide.next()
    is_safe(node1)
    guide.next()
    nightly_backup_runs(node1)
    for name in ["hello", "later"]:
        expect(node1, f"gossip-cdn get http://127.0.0.1:443/test/{name}.txt -o -", f"^{name}$")
    invitation(node1.sh("gossip-cdn invite"))
    grow_and_restore_off_site(guide, internet, node1, node2)


def grow_and_restore_off_site(guide, internet, node1, node2):
    node1.sh("head -c 6M /dev/urandom > large.bin; gossip-cdn put large.bin --to test/videos")
    node2.sh("mkdir -p /srv/disks/1; mount -t tmpfs disk /srv/disks/1")
    find(r"^/srv/disks/1 +online", guide.next())
    find(r"code=2\+1", guide.next())
    expect(node1, "gossip-cdn doctor", r"\Afine +data(?!.*awaits conversion).*may lose 1 more node", 120)
    find(r"6.0 MiB .*test/videos/", guide.next())

    sh(f"cd {internet.folder}; mkdir -p certs off-site/backups; cp pebble.pem certs/public.crt; cp pebble.key certs/private.key")
    internet.serve("minio", "MINIO_ROOT_USER=backup MINIO_ROOT_PASSWORD=far-away minio server --certs-dir certs off-site")
    server = {"S3_URL": f"https://{internet.address}:9000", "S3_KEY": "backup:far-away"}
    eventually(lambda: node1.sh(f"curl -f {server['S3_URL']}/minio/health/cluster"))
    guide.next(**server)
    guide.next(**server)
    is_safe(node1)
    node1.sh("gossip-cdn get test/videos/large.bin | cmp - large.bin")


def main(name, dist, work):
    def give_up(*_):
        raise TimeoutError("a guide must take less than ten minutes")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(600)
    start = time.monotonic()
    folder, shared = Path(work, name), Path(work, "shared")
    folder.mkdir()
    for path in [*Path(dist).glob("*.deb"), *Path(dist).glob("*.image.tar")]:
        shutil.copy(path, shared)
    internet = Internet(folder, shared, "10.0.0" if name == "minio" else "203.0.113")
    guide = Guide(name, internet)
    try:
        {"photos": photos, "minio": minio, "site": site, "operate": operate, "cdn": cdn}[name](guide, internet)
        assert guide.position == len(guide.blocks), f"only {guide.position} of {len(guide.blocks)} blocks were run"
    except (AssertionError, TimeoutError):
        for machine_name, machine in internet.machines.items():
            log = machine.sh("journalctl -u gossip-cdn-node -o cat | grep -v ' status=' | tail -20", check=False)
            print(f"--- the log of {machine_name}\n{log}")
        raise
    finally:
        internet.close()
    print(f"ok: {name}, {len(guide.blocks)} blocks in {time.monotonic() - start:.0f} s")


main(*sys.argv[1:])
