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
    description:
      - The name of the trial.
      - In check mode, an empty name stands for the open trial that an earlier task would have started.
    type: str
    required: true
  state:
    description:
      - C(in_force) waits until this host enforces the change.
      - C(confirmed) keeps the change.
      - C(ended) aborts the trial if it is still open.
    type: str
    choices: [in_force, confirmed, ended]
    required: true
attributes:
  check_mode:
    description: Reports the phase that the trial would have, and leaves the trial open.
    support: partial
    details: The module does not check that the connection is new, or that all hosts enforce the change.
  diff_mode:
    description: The module shows no difference.
    support: none
"""

EXAMPLES = """
- name: Abort the trial
  appliance.firewall.trial:
    name: "{{ rules.trial }}"
    state: ended
  run_once: true
"""

RETURN = """
phase:
  description: The phase of the trial after the task, such as C(Open), C(Confirmed) or C(Aborted).
  type: str
  returned: success
revision:
  description: The revision that is in force after the decision.
  type: int
  returned: if changed, unless in check mode
output:
  description: The text that the command has printed.
  type: str
  returned: if changed, unless in check mode
warning_reasons:
  description: The reasons of the warnings.
  type: list
  elements: str
  returned: if changed, unless in check mode
"""

# The phase of an open trial after a task with each state.
PHASES = {"in_force": "Open", "confirmed": "Confirmed", "ended": "Aborted"}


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


def check_decision(ctl: Ctl, name: str, phase: str) -> None:
    """Fails in check mode if the node is certain to refuse the decision."""
    if phase != "Open":
        ctl.module.fail_json(msg=f"the trial {name} has ended ({phase}); repeat its change to start a new trial")
    if own_member(ctl.cluster_status()).get("restricted"):
        ctl.module.fail_json(msg="this host is restricted, so it cannot decide about a trial; run the task on an unrestricted member")


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "name": {"type": "str", "required": True},
            "state": {"type": "str", "choices": list(PHASES), "required": True},
        },
        supports_check_mode=True,
    )
    name, state = module.params["name"], module.params["state"]
    if not name:
        if not module.check_mode:
            module.fail_json(msg="`name` is empty; a task that changes nothing starts no trial, so skip this task if its `trial` is null")
        module.exit_json(changed=state != "in_force", phase=PHASES[state])
    if name.startswith("-"):
        module.fail_json(msg=f"`name` is {name}, which is not the name of a trial; use the `trial` that an earlier task has returned")

    ctl = Ctl(module)
    if state == "in_force":
        wait_until_in_force(ctl, name)
        module.exit_json(changed=False, phase=PHASES[state])

    phase = ctl.read("trial", "status", name)["phase"]
    if phase == "Confirmed" or (phase != "Open" and state == "ended"):
        module.exit_json(changed=False, phase=phase)
    if module.check_mode:
        check_decision(ctl, name, phase)
        module.exit_json(changed=True, phase=PHASES[state])
    module.exit_json(phase=PHASES[state], **ctl.write(["trial", "confirm" if state == "confirmed" else "abort", name]))


if __name__ == "__main__":
    main()
