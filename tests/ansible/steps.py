"""What the steps of test.py and edge.py have in common."""

import json
import re
import time
from collections.abc import Callable

from hosts import ROOT, STRANGER, WORK, Host, eventually

# Slower heartbeats keep the leader in office on a busy machine.
SETTINGS = {"heartbeat-interval": "300ms"}

# These replace variables of the manual's playbook.
WITHOUT_FILE = ("-e", "appliance_rules_file=")
WITH_PROTECTION = ("-e", "appliance_protect=true")
WITHOUT_INSTALLATION = ("-e", json.dumps({"appliance_package": "", "appliance_binary": "", "appliance_settings": {}}))
WITH_SOURCES = ("-e", json.dumps({"appliance_package": "{{ package | default('') }}"}))


def run_steps(hosts: list[Host], *steps: Callable[[], None]) -> None:
    for step in steps:
        start = time.monotonic()
        try:
            step()
        except Exception:
            print_logs(hosts)
            print(f"FAILED {step.__name__}")
            raise
        print(f"ok {step.__name__} ({time.monotonic() - start:.0f} s)")


def print_logs(hosts: list[Host]) -> None:
    for host in hosts:
        if (log := host.path("/run/node.log")).exists():
            print(f"--- the end of the log of {host.name}", *log.read_text().splitlines()[-30:], sep="\n")
    # With -vvv, the tasks that succeed have thousands of lines.
    for part in re.split(r"\n(?=TASK|PLAY)", (WORK / "last-play.log").read_text()):
        if re.search(r"^(fatal|changed|PLAY RECAP|\[ERROR)", part, re.MULTILINE):
            print(*(line[:1000] for line in part.splitlines() if not line.startswith("<")), sep="\n")


def from_manual(name: str) -> str:
    """Returns the block of the manual whose first line names this file."""
    block = re.search(rf"^```\w*\n(# {re.escape(name)}\n.*?)^```", (ROOT / "docs/team/ansible.md").read_text(), re.MULTILINE | re.DOTALL)
    assert block, f"the manual lacks {name}"
    return block[1]


def check_open(host: Host, port: int, source: str = STRANGER) -> None:
    eventually(f"port {port} of {host.name} is open", lambda: host.accepts(port, source))


def check_closed(host: Host, port: int) -> None:
    eventually(f"port {port} of {host.name} is closed", lambda: not host.accepts(port))


def trial_phases(host: Host) -> list[str]:
    return sorted(trial["status"]["phase"] for trial in json.loads(host.ctl("get", "trials", "-o", "json"))["items"])


def restrictions(host: Host) -> dict[str, bool]:
    """Returns for each member of the host's cluster whether it is restricted."""
    return {member["name"]: member["restricted"] for member in json.loads(host.ctl("cluster", "status", "-o", "json"))["members"]}
