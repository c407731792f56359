"""Runs the collection with ansible-core over SSH. Each step begins with the state that the one before it has left.

The playbook, and the inventory and rules of the last step, are those of the manual.
"""

import json
import re
import shutil
import sys
import threading
from pathlib import Path

from hosts import CONTROLLER, ROOT, Host, Play, build_files, eventually, play, run, start_controller
from steps import (
    SETTINGS,
    WITH_PROTECTION,
    WITH_SOURCES,
    WITHOUT_FILE,
    WITHOUT_INSTALLATION,
    check_closed,
    check_open,
    from_manual,
    restrictions,
    run_steps,
    trial_phases,
)

RULES = f"""\
protect web1 web2 --label role=web --ssh-from {CONTROLLER}
protect db1 --label role=db --ssh-from {CONTROLLER}
allow https --to role=web
allow postgresql --from role=web --to role=db
allow 9100/tcp --to db1 -f lists/monitors.txt --list monitors
"""

WITH_LIST = ("-e", json.dumps({"appliance_rules_lists": ["lists/monitors.txt"]}))


class Steps:
    """web1 gets the package, web2 the binary, and the node of db1 runs already."""

    def __init__(self, binary: Path) -> None:
        start_controller()
        build_files(binary)
        self.web1, self.web2, self.db1 = self.hosts = [Host("web1", 1), Host("web2", 2), Host("db1", 4)]
        self.db1.path("/etc/appliance").mkdir()
        self.db1.path("/etc/appliance/config.yaml").write_text(json.dumps(SETTINGS))
        shutil.copy("appliance", self.db1.path("/var/tmp"))
        self.db1.run("/var/tmp/appliance", "install")
        Path("site.yml").write_text(from_manual("site.yml"))
        Path("inventory.ini").write_text(
            "[firewall]\n"
            f'web1 ansible_host={self.web1.address} package=appliance.deb appliance_settings="{SETTINGS}"\n'
            f'web2 ansible_host={self.web2.address} appliance_binary=appliance appliance_settings="{SETTINGS}"\n'
            f"db1 ansible_host={self.db1.address}\n"
        )
        Path("firewall.rules").write_text(RULES)
        Path("lists").mkdir()
        Path("lists/monitors.txt").write_text(f"{CONTROLLER}\n")

    def site(self, *arguments: str, installs: bool = False, fails: bool = False) -> Play:
        """The tasks of the installation take half of the time, so only some steps have them."""
        return play("site.yml", *(WITH_SOURCES if installs else WITHOUT_INSTALLATION), *WITH_LIST, *arguments, fails=fails)

    def check_mode_installs_nothing(self) -> None:
        changed = self.site("--check", "--diff", installs=True).changed
        assert changed["web1"] and changed["web2"] and not changed["db1"], changed
        for host in (self.web1, self.web2):
            assert not host.path("/etc/appliance").exists() and not host.path("/var/cache/appliance").exists()

    def first_run_installs_joins_and_protects(self) -> None:
        first = self.site(*WITHOUT_FILE, *WITH_PROTECTION, "-vvv", installs=True)
        assert all(first.changed[host.name] for host in self.hosts), first.changed
        assert "Join with the token" in first.output and "at1." not in first.output, "the output has a token"
        assert self.web1.path("/usr/bin/appliance").exists() and self.web2.path("/usr/local/bin/appliance").exists()
        assert len(json.loads(self.db1.ctl("cluster", "status", "-o", "json"))["members"]) == 3
        assert trial_phases(self.db1) == ["Confirmed"]
        for host in self.hosts:
            check_closed(host, 443)
            check_open(host, 22)

    def rules_file_narrows_ssh_on_trial(self) -> None:
        assert self.site().changed["web1"]
        assert trial_phases(self.db1) == ["Confirmed", "Confirmed"]
        for host in self.hosts:
            check_closed(host, 22)
            check_open(host, 22, CONTROLLER)
        check_open(self.web2, 443)
        check_open(self.db1, 9100, CONTROLLER)
        check_closed(self.db1, 9100)
        check_closed(self.db1, 5432)
        eventually("web2 reaches the database", lambda: self.web2.reaches(self.db1, 5432))

    def second_run_changes_nothing(self) -> None:
        assert self.site(installs=True).changed == {"web1": 0, "web2": 0, "db1": 0}
        # Without the file, the role must not take back what the file has set.
        assert self.site(*WITHOUT_FILE, *WITH_PROTECTION).changed == {"web1": 0, "web2": 0, "db1": 0}

    def rule_added_by_hand_is_found_and_removed(self) -> None:
        rules = self.db1.ctl("export")
        self.db1.ctl("allow", "5432/tcp")
        check_open(self.db1, 5432)
        drifted = self.db1.ctl("export")
        checked = self.site("--check", "--diff")
        assert checked.changed == {"web1": 1, "web2": 0, "db1": 0} and "\n- allow 5432/tcp --to db1\n" in checked.output
        assert self.db1.ctl("export") == drifted and len(trial_phases(self.db1)) == 2
        self.site("-e", "appliance_trial_seconds=0")
        check_closed(self.db1, 5432)
        assert self.db1.ctl("export") == rules and len(trial_phases(self.db1)) == 2

    def lockout_fails_and_keeps_the_access(self) -> None:
        rules = self.db1.ctl("export")
        # The host that confirms stays reachable, so only the new connection to db1 can show the mistake.
        Path("firewall.rules").write_text(RULES.replace(f"role=db --ssh-from {CONTROLLER}", "role=db --ssh-from 192.0.2.0/24"))
        assert "cannot check the access to db1" in self.site("--limit", "web1", fails=True).output
        assert "db1 accepted no new connection" in self.site(fails=True).output
        assert trial_phases(self.db1) == ["Aborted", "Confirmed", "Confirmed"]
        # Nobody can abort this trial. On a slow machine, it ends before Ansible connects, and the message differs.
        Path("firewall.rules").write_text(RULES.replace(CONTROLLER, "192.0.2.0/24"))
        assert "The change was not kept" in self.site("-e", "appliance_trial_seconds=10", fails=True).output
        assert trial_phases(self.db1).count("Confirmed") == 2 and "Open" not in trial_phases(self.db1)
        assert self.db1.ctl("export") == rules
        for host in self.hosts:
            check_open(host, 22, CONTROLLER)

    def modules_add_and_remove_rules(self) -> None:
        played = play(ROOT / "tests/ansible/modules.yml", "--diff")
        line = "allow 8080/tcp --from 10.0.0.200 --to web1 --comment"
        assert f"\n+ {line}" in played.output and re.search(r"\[WARNING\]: .*role=none", played.output)
        assert re.search(rf"{line}.*-costs \$HOME", self.db1.ctl("export"))
        assert trial_phases(self.db1).count("Confirmed") == 3
        check_open(self.web1, 8080)
        check_closed(self.web2, 8080)
        check_closed(self.db1, 8080)

    def modules_wait_for_a_quorum(self) -> None:
        def signal_nodes(name: str) -> None:
            for host in (self.web1, self.web2):
                run("kill", "-s", name, host.path("/run/node.pid").read_text().strip())

        signal_nodes("STOP")
        eventually("db1 has no quorum", lambda: self.db1.run("sh", "-c", "appliance ctl cluster status >/dev/null || echo lost") != "")
        Path("info.yml").write_text(json.dumps([{"hosts": "db1", "become": True, "tasks": [{"appliance.firewall.node_info": {}}]}]))
        threading.Timer(8, signal_nodes, ["CONT"]).start()
        play("info.yml")

    def manual_sets_up_five_hosts(self) -> None:
        web3, mon1 = Host("web3", 3), Host("mon1", 5)
        self.hosts += [web3, mon1]
        for name in ("inventory.ini", "firewall.rules"):
            Path(name).write_text(from_manual(name))
        # mon1 is new and comes first, but must join the others, and cannot apply the rules. Only the new hosts get the package.
        Path("host_vars").mkdir()
        for host in (web3, mon1):
            variables = {"package": "appliance.deb", "appliance_settings": SETTINGS, "appliance_restricted": host is mon1}
            Path(f"host_vars/{host.name}.json").write_text(json.dumps(variables))
        assert next(line for line in from_manual("inventory.ini").splitlines() if "ansible_host" in line).startswith("mon1")
        play("site.yml", *WITH_SOURCES)
        assert [name for name, restricted in restrictions(self.db1).items() if restricted] == ["mon1"]
        check_open(web3, 443)
        check_closed(mon1, 443)
        check_closed(self.web1, 8080)
        eventually("web3 reaches the database", lambda: web3.reaches(self.db1, 5432))
        eventually("mon1 reaches the metrics", lambda: mon1.reaches(web3, 9100))
        assert not mon1.reaches(self.db1, 5432)
        assert "orders of the shop" in mon1.ctl("report", "db1")


def main() -> None:
    steps = Steps(Path(sys.argv[1]))
    run_steps(
        steps.hosts,
        steps.check_mode_installs_nothing,
        steps.first_run_installs_joins_and_protects,
        steps.rules_file_narrows_ssh_on_trial,
        steps.second_run_changes_nothing,
        steps.rule_added_by_hand_is_found_and_removed,
        steps.lockout_fails_and_keeps_the_access,
        steps.modules_add_and_remove_rules,
        steps.modules_wait_for_a_quorum,
        steps.manual_sets_up_five_hosts,
    )


if __name__ == "__main__":
    main()
