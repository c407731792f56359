"""Runs `appliance ctl` for a module, and turns its JSON into the result of the task."""

from __future__ import annotations

import json
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from .options import warn_of_lost_values

# The sudo of some distributions leaves this folder out of PATH.
INSTALL_FOLDER = "/usr/local/bin"

# How long a module waits for a quorum. An election on a busy host takes some seconds.
QUORUM_SECONDS = 30

# Between two reads of a state for which a module waits.
POLL_SECONDS = 0.5

# The options of the documentation fragment `change`.
CHANGE_OPTIONS: dict[str, dict[str, Any]] = {
    "confirm": {"type": "int"},
    "keep_if_quiet": {"type": "bool", "default": False},
    "wait": {"type": "bool", "default": False},
    "reason": {"type": "str"},
}


def find_program(module: AnsibleModule) -> str | None:
    """Returns the path of `appliance`, if this host has it."""
    path: str | None = module.get_bin_path("appliance", opt_dirs=[INSTALL_FOLDER])
    return path


def switch(name: str, value: bool | None) -> list[str]:
    """A flag or its opposite, or nothing for an omitted option."""
    if value is None:
        return []
    return [f"--{name}" if value else f"--no-{name}"]


def flag(name: str, value: object) -> list[str]:
    """Returns an option, unless its value is None. With `=`, a value that begins with a dash is not another option."""
    return [] if value is None else [f"--{name}={value}"]


def own_member(status: dict[str, Any]) -> Any:
    """Returns this host's entry in the output of `cluster status`."""
    return next(member for member in status["members"] if member["id"] == status["node"])


class Ctl:
    """The admin command of this host. Each error of a command fails the task."""

    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        self.program = find_program(module)
        if self.program is None:
            module.fail_json(msg="appliance is not installed on this host")

    def cluster_status(self) -> Any:
        """Returns the output of `cluster status`, as soon as the cluster has a quorum."""
        end = time.monotonic() + QUORUM_SECONDS
        while True:
            status, output, errors = self._run(["cluster", "status", "-o", "json"])
            if status == 0:
                return json.loads(output)
            # Without a quorum, the command prints the status and fails. After any other error, it prints no status.
            if not output:
                self.module.fail_json(msg=errors.strip(), rc=status)
            if time.monotonic() > end:
                self.module.fail_json(msg="the cluster has no quorum; `appliance cluster status` names the missing members")
            time.sleep(POLL_SECONDS)

    def local_status(self) -> Any:
        """Returns the output of `cluster status`, also without a quorum. The result is None if the node does not run."""
        _, output, _ = self._run(["cluster", "status", "-o", "json"])
        return json.loads(output) if output else None

    def has_rules(self) -> bool:
        """Returns whether `export` prints a command."""
        status, output, errors = self._run(["export", "--json"])
        if status != 0:
            self.module.fail_json(msg=errors.strip(), rc=status)
        return bool(json.loads(output)["commands"])

    def read(self, *arguments: str) -> Any:
        """Returns the output of a command that has `-o json`. It repeats a read that failed, because the cause may be an election."""
        status, output, errors = self._run([*arguments, "-o", "json"])
        if status != 0:
            self.cluster_status()
            status, output, errors = self._run([*arguments, "-o", "json"])
        if status != 0:
            self.module.fail_json(msg=errors.strip(), rc=status)
        return json.loads(output)

    def change(self, command: str, arguments: list[str], folder: str | None = None) -> dict[str, Any]:
        """Runs a command that changes policy, in the way that check mode and CHANGE_OPTIONS ask for."""
        warn_of_lost_values(self.module)

        options = self.module.params
        if options["keep_if_quiet"] and options["confirm"] is None:
            self.module.fail_json(msg="`keep_if_quiet` needs `confirm` with the seconds of the trial; nothing was changed")

        flags = flag("reason", options["reason"])
        if self.module.check_mode:
            flags += ["--dry-run"]
        elif options["confirm"] is not None:
            flags += [f"--confirm={options['confirm']}s", "--keep-if-quiet" if options["keep_if_quiet"] else "--detach"]
        elif options["wait"]:
            flags += ["--wait"]
        return self.write([command, *flags, *arguments], folder=folder)

    def write(self, arguments: list[str], stdin: str | None = None, folder: str | None = None) -> dict[str, Any]:
        """Runs a command that has `--json`, shows its warnings, and returns the result for the task."""
        status, output, errors = self._run(["--json", *arguments], stdin, folder)
        try:
            outcome = json.loads(output)
        except ValueError:
            # A wrong command line has no result.
            self.module.fail_json(msg=errors.strip() or output, rc=status)
        for warning in outcome["warnings"]:
            self.module.warn(warning["message"])
        result = {key: outcome[key] for key in ("changed", "difference", "revision", "trial", "output")}
        result["warning_reasons"] = sorted({warning["reason"] for warning in outcome["warnings"]})
        if status != 0:
            self.module.fail_json(msg=outcome["error"] or errors.strip(), rc=status, **result)
        if outcome["difference"]:
            result["diff"] = {"prepared": "".join(f"{line}\n" for line in outcome["difference"])}
        return result

    def _run(self, arguments: list[str], stdin: str | None = None, folder: str | None = None) -> tuple[int, str, str]:
        # By default, Ansible would replace `$HOME` in a comment.
        status, output, errors = self.module.run_command(
            [self.program, "ctl", *arguments], data=stdin, cwd=folder, expand_user_and_vars=False
        )
        return status, output, errors
