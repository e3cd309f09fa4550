"""Runs the commands of the README and the tutorial as they are written, and compares their output with the text.

    tests/run outside tutorial

Each page runs in one shell, in an empty folder. The pages use fixed ports, so tests/run starts this in a network
namespace of its own. Ids and times may differ from the text, and "..." stands for any text. Gossip takes a
moment, so a command that only reads is repeated until its output is right. A command that writes runs once.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["README.md", "docs/tutorial.md"]
DEADLINE = 60

# This one builds and runs the tests. `cargo run -- demo` is run with the binary that is already built.
SKIPPED = {"tests/run"}
DEMO = "cargo run -- demo"
READS = re.compile(r"(curl (?!.*-T)|gossip-cdn (demo status|data versions|message history|member ls))")
VARYING = [
    (r"\b(?!1{8})[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "GUID"),
    (r"\b[0-9a-f]{16}\.", "STAMP."),
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?", "TIME"),
    (r" +", " "),
]


def commands(page):
    """Each command in the blocks of a page, with the lines that it is said to print."""
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE):
        if language == "text":
            continue
        if language != "console" or not block.startswith("$ "):
            sys.exit(f"{page}: mark this block as text, or as console with a $ before each command:\n{block}")
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, *output = step.splitlines()
            yield command, output


def normal(line):
    for pattern, replacement in VARYING:
        line = re.sub(pattern, replacement, line)
    return line.strip()


def matches(expected, output):
    lines = ["(.*\n)*" if line == "..." else ".*".join(map(re.escape, normal(line).split("..."))) + "\n" for line in expected]
    pattern = "".join(lines)
    return re.fullmatch(pattern, "".join(normal(line) + "\n" for line in output.splitlines())) is not None


class Shell:
    """One bash in a folder that looks like a clone after its first build."""

    def __init__(self, folder, binary):
        self.folder = folder
        self.outputs = 0
        (folder / "target/debug").mkdir(parents=True)
        (folder / "target/debug/gossip-cdn").symlink_to(binary)
        shutil.copy(ROOT / "README.md", folder)
        # On a terminal, curl shows no progress beside a response.
        (folder / ".curlrc").write_text("no-progress-meter\n")
        environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "LANG": "C.UTF-8"}
        self.bash = subprocess.Popen(["bash", "-o", "pipefail"], cwd=folder, env=environment, text=True,
                                     stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

    def start(self, command):
        """Runs a command. Returns its exit status, and the file with its output."""
        self.outputs += 1
        output = self.folder / f".output-{self.outputs}"
        output.touch()
        print(f"{{ {command}\n}} </dev/null >{output} 2>&1; echo $?", file=self.bash.stdin, flush=True)
        return int(self.bash.stdout.readline()), output

    def check(self, command, expected):
        """Runs a command until it prints the expected lines, and returns its output."""
        is_server = command == DEMO or command.endswith("&")
        # The demo has a terminal of its own, so it is none of this shell's jobs.
        status, output = self.start("target/debug/gossip-cdn demo & disown" if command == DEMO else command)
        deadline = time.monotonic() + DEADLINE
        while True:
            text = output.read_text()
            # A server's lines are not in the text, unless it is the demo. It must say that it listens.
            is_right = bool(re.search("listening on|demo is running", text)) if is_server and not expected else matches(expected, text)
            if status == 0 and is_right:
                return text
            if time.monotonic() > deadline or not (is_server or READS.match(command)):
                sys.exit("\n".join([f"$ {command}", f"ended with {status} and printed:", text, "instead of:", *expected]))
            time.sleep(0.2)
            if not is_server:
                status, output = self.start(command)

    def close(self):
        os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


def main(binary):
    for page in PAGES:
        steps = [step for step in commands(ROOT / page) if step[0] not in SKIPPED]
        assert steps, f"{page} has no commands"
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            shell = Shell(Path(folder), binary)
            try:
                for command, expected in steps:
                    output = shell.check(command, expected)
                    if command == DEMO:
                        # A reader may paste what the demo suggests, so all later commands get its variables.
                        shell.check(re.search(r"export AWS_.*", output)[0], [])
            finally:
                shell.close()
        print(f"{page}: {len(steps)} commands print what the page says")


main(Path(sys.argv[1]).resolve())
