"""`appliance ctl sync`. The action plugin of the same name reads the files on the controller."""

from __future__ import annotations

from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.ctl import CHANGE_OPTIONS, Ctl

DOCUMENTATION = """
module: rules_file
short_description: Make the rules of the cluster equal to a file
description:
  - Runs C(appliance ctl sync), which also removes the permanent rules and blocks that the file lacks.
  - The file is for the whole cluster, so add C(run_once).
  - A change that narrows SSH fails without C(confirm) or C(now).
author: The appliance project
extends_documentation_fragment: appliance.firewall.change
options:
  src:
    description: The rules file on the controller, in UTF-8. It is searched as for M(ansible.builtin.copy).
    type: str
  content:
    description: The text of the rules file, instead of C(src).
    type: str
  lists:
    description:
      - The files of addresses that the lines name with C(-f), as they are written there.
      - They are in or below the folder of C(src). With C(content), they are searched as C(src) is.
    type: list
    elements: str
  now:
    description: Applies a change that narrows SSH without a trial.
    type: bool
    default: false
"""

EXAMPLES = """
- name: Try the rules
  appliance.firewall.rules_file:
    src: firewall.rules
    confirm: 120
  run_once: true
  register: rules

- name: Keep them if each host accepts a new connection
  ansible.builtin.include_role:
    name: appliance.firewall.node
    tasks_from: confirm
  vars:
    appliance_trial: "{{ rules.trial }}"
  when: rules.trial is not none
"""

RETURN = """
difference:
  description: The lines of a rules file that the change adds or removes, each after C(+), C(-) or C(~).
  type: list
  elements: str
  returned: success
  sample: ["+ allow 443/tcp --to web1"]
revision:
  description: The revision that the change has created, or null.
  type: int
  returned: success
trial:
  description: The name of the trial that C(confirm) has started. It is null without a change, and in check mode.
  type: str
  returned: success
output:
  description: The text that the command has printed.
  type: str
  returned: success
warning_reasons:
  description: The reasons of the warnings, such as C(NarrowsSsh).
  type: list
  elements: str
  returned: if the command has run
"""


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            # The action plugin turns `src`, `content` and `lists` into the texts by their paths, and the path of the rules.
            "files": {"type": "dict", "required": True},
            "name": {"type": "str", "required": True},
            "now": {"type": "bool", "default": False},
            **CHANGE_OPTIONS,
        },
        supports_check_mode=True,
    )
    options = module.params
    if options["now"] and options["confirm"] is not None:
        module.fail_json(msg="`now` and `confirm` exclude each other")
    folder = Path(module.tmpdir, "rules")
    for name, text in options["files"].items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode())
    arguments = ["--yes", f"--filename={options['name']}", *(["--now"] if options["now"] else [])]
    module.exit_json(**Ctl(module).change("sync", arguments, folder=str(folder)))


if __name__ == "__main__":
    main()
