"""The documentation that the modules which change policy share."""


class ModuleDocFragment:
    DOCUMENTATION = """
options:
  confirm:
    description:
      - Makes the change a trial of this many seconds, and returns its name as C(trial).
      - The tasks C(confirm) of the role C(appliance.firewall.node) keep the change if new connections work.
      - A cluster has one open trial at a time, so add C(run_once).
    type: int
  keep_if_quiet:
    description:
      - With C(confirm), the task waits and decides about the trial by itself, so its C(trial) is null.
      - It reverts the change and fails if a connection stops working that the task does not name.
      - It also does so if the change can lock you out, or if the result is unknown.
      - A client that is silent during the trial is not noticed.
    type: bool
    default: false
  wait:
    description: Waits until every node enforces the change. A trial ignores this option.
    type: bool
    default: false
  reason:
    description: The reason that the history shows for the change.
    type: str
attributes:
  check_mode:
    description: The node checks the change without making it.
    support: full
  diff_mode:
    description: Shows the lines that the change adds and removes.
    support: full
notes:
  - Each warning of the command becomes a warning of Ansible.
  - A restricted host cannot change the rules, so use C(delegate_to) with an unrestricted member there.
"""
