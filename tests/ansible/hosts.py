"""Hosts in namespaces on one bridge, and the controller that runs playbooks against them. `run` provides the outer namespaces."""

import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
WORK = Path("/run/ansible-test")

# Ansible connects from the first address. The second is that of any other client.
CONTROLLER = "10.0.0.100"
STRANGER = "10.0.0.200"

# Time limits for a test that hangs. No check depends on the speed of the machine.
WAIT_SECONDS = 120
COMMAND_SECONDS = 900

PORTS = (443, 5432, 8080, 9100)
SERVER = f"""
import select, socket
servers = [socket.create_server(("", port)) for port in {PORTS}]
while True:
    for server in select.select(servers, [], [])[0]:
        server.accept()[0].close()
"""

CONFIG = f"""
[defaults]
inventory = inventory.ini
remote_user = deploy
private_key_file = {WORK}/key
host_key_checking = false
interpreter_python = /usr/bin/python3
nocolor = true
# The role needs no facts.
gathering = explicit
# The default of 10 seconds for a login and for sudo is too short for a busy machine.
timeout = {WAIT_SECONDS}
# By default, Ansible looks for results 1,000 times a second, and compresses each module.
internal_poll_interval = 0.01
module_compression = ZIP_STORED
[ssh_connection]
ssh_args = -F /dev/null -o UserKnownHostsFile=/dev/null -o ControlMaster=auto -o ControlPersist=600s
# In the default folder, two runs of the tests would use the connections of each other.
control_path_dir = {WORK}/connections
pipelining = true
# Dropbear has no SFTP server.
transfer_method = piped
"""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def eventually(what: str, condition: Callable[[], bool]) -> None:
    end = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < end, f"gave up waiting until {what}"
        time.sleep(0.1)


class Host:
    """A host without the product. It listens on SSH and on PORTS."""

    def __init__(self, name: str, number: int) -> None:
        self.name, self.address = name, f"10.0.0.{number}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "netns", name)
        for step in ("link set lo up", f"addr add {self.address}/24 dev eth0", "link set eth0 up", f"route add default via {CONTROLLER}"):
            run("ip", "-n", name, *step.split())
        inside = ["ip", "netns", "exec", name]
        self.ssh = subprocess.Popen([*inside, "unshare", "--uts", ROOT / "tests/ansible/host", name, (WORK / "key.pub").read_text()])
        self.server = subprocess.Popen([*inside, "python", "-c", SERVER])
        eventually(f"{name} listens", lambda: self.ssh.poll() is not None or (self.accepts(22) and self.accepts(PORTS[-1])))
        assert self.ssh.poll() is None, f"{name} did not start"

    def run(self, *command: str | Path) -> str:
        """Runs a command as root at the console."""
        return run("nsenter", f"--target={self.ssh.pid}", "--net", "--mount", "--uts", "env", "-i", f"PATH={os.environ['PATH']}", *command)

    def ctl(self, *arguments: str) -> str:
        return self.run("appliance", "ctl", *arguments)

    def path(self, path: str) -> Path:
        """Returns the path under which the controller sees a file of this host."""
        return Path(f"/proc/{self.ssh.pid}/root{path}")

    def accepts(self, port: int, source: str = STRANGER) -> bool:
        try:
            socket.create_connection((self.address, port), timeout=1, source_address=(source, 0)).close()
        except OSError:
            return False
        return True

    def reaches(self, server: "Host", port: int) -> bool:
        return self.run("bash", "-c", f"timeout 1 bash -c 'exec 3<>/dev/tcp/{server.address}/{port}' && echo open || true") != ""


@dataclass
class Play:
    """The end of `ansible-playbook`."""

    output: str
    # The number of tasks that have changed something, by host.
    changed: dict[str, int]

    def open_hosts(self) -> list[str]:
        """Returns the hosts of which the role has warned that they stay open."""
        return sorted(re.findall(r"\[WARNING\]: (\S+) is not protected\. To close", self.output))


def start_controller() -> None:
    """Makes the bridge, the key and the settings, and installs the collection as the manual does."""
    assert shutil.which("appliance") is None, "the hosts share /usr with this machine, on which appliance must not be installed"
    WORK.mkdir()
    os.chdir(WORK)
    run("ip", "link", "add", "br0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    for address in (CONTROLLER, STRANGER):
        run("ip", "addr", "add", f"{address}/24", "dev", "br0")
    # A connection to a closed port fails after 3 seconds. The kernel accepts one to an open port at once, however busy the machine is.
    Path("/proc/sys/net/ipv4/tcp_syn_retries").write_text("1")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
    Path("ansible.cfg").write_text(CONFIG)
    for name in [name for name in os.environ if name.startswith(("ANSIBLE_", "SSH_", "APPLIANCE_"))]:
        del os.environ[name]
    os.environ["ANSIBLE_HOME"] = str(WORK / "home")
    print(run("ansible-playbook", "--version").splitlines()[0])
    run("ansible-galaxy", "collection", "install", "--offline", ROOT / "images/ansible")


def build_files(binary: Path) -> None:
    """Writes `appliance`, and `appliance.deb` with the real scripts. images/package would need a release build."""
    # Without symbols, each copy of a debug build has less than half of the size.
    run("strip", "-o", "appliance", binary)
    root, debian = WORK / "package", ROOT / "images/debian"
    run(WORK / "appliance", "install", "--root", root, "--prefix", "/usr")
    (root / "DEBIAN").mkdir()
    (root / "DEBIAN").chmod(0o755)
    for script in ("postinst", "prerm", "postrm"):
        text = run("sh", "-ec", 'cd "$0" && . images/common.sh && maintainer_script "$1"', ROOT, debian / script)
        (root / "DEBIAN" / script).write_text(text)
        (root / "DEBIAN" / script).chmod(0o755)
    control = (debian / "control").read_text().replace("@ARCH@", run("dpkg", "--print-architecture").strip())
    (root / "DEBIAN/control").write_text(re.sub(r"@[A-Z]+@", "1", control))
    (root / "DEBIAN/conffiles").write_text("/etc/appliance/config.yaml\n")
    run("dpkg-deb", "--root-owner-group", "-Znone", "--build", root, "appliance.deb")
    shutil.rmtree(root)


def play(*arguments: str | Path, fails: bool = False) -> Play:
    done = subprocess.run(
        ["python", ROOT / "tests/ansible/playbook.py", *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )
    (WORK / "last-play.log").write_text(done.stdout)
    assert done.returncode == (2 if fails else 0), f"ansible-playbook ended with {done.returncode}"
    recap = re.findall(r"^(\S+) +: ok=\d+ +changed=(\d+)", done.stdout, re.MULTILINE)
    return Play(done.stdout, {host: int(count) for host, count in recap})
