"""`appliance ctl trial`."""

from __future__ import annotations

import time

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.ctl import POLL_SECONDS, Ctl, own_member

DOCUMENTATION = """
module: trial
short_description: Confirm or abort a trial
description:
  - Decides about a trial for the role C(appliance.firewall.node), and returns its C(phase).
  - The node refuses a confirmation over a connection that is older than the trial.
author: The appliance project
options:
  name:
    description: The name of the trial.
    type: str
    required: true
  state:
    description:
      - V(in_force) waits until this host enforces the change.
      - V(confirmed) keeps the change.
      - V(ended) aborts the trial if it is still open.
    type: str
    choices: [in_force, confirmed, ended]
    required: true
"""

EXAMPLES = """
- name: Abort the trial
  appliance.firewall.trial:
    name: "{{ rules.trial }}"
    state: ended
  run_once: true
"""


def wait_until_in_force(ctl: Ctl, name: str) -> None:
    """The wait ends with the trial at the latest."""
    node = own_member(ctl.cluster_status())["name"]
    while True:
        report = ctl.read("get", "nodereport", node)["status"].get("trial") or {}
        if report.get("name") == name:
            if report["state"] == "InForce":
                return
            ctl.module.fail_json(msg=f"the state of the trial is {report['state']}: {report.get('reason', '')}".rstrip(": "))
        if ctl.read("trial", "status", name)["phase"] != "Open":
            ctl.module.fail_json(msg="the trial has ended before this host began it")
        time.sleep(POLL_SECONDS)


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "name": {"type": "str", "required": True},
            "state": {"type": "str", "choices": ["in_force", "confirmed", "ended"], "required": True},
        }
    )
    ctl, name, confirms = Ctl(module), module.params["name"], module.params["state"] == "confirmed"
    if module.params["state"] == "in_force":
        wait_until_in_force(ctl, name)
        module.exit_json(changed=False, phase="Open")
    phase = ctl.read("trial", "status", name)["phase"]
    if phase == "Confirmed" or (phase != "Open" and not confirms):
        module.exit_json(changed=False, phase=phase)
    result = ctl.write(["trial", "confirm" if confirms else "abort", name])
    module.exit_json(phase="Confirmed" if confirms else "Aborted", **result)


if __name__ == "__main__":
    main()
