"""Gives a warning, for which ansible-core has no module."""

from __future__ import annotations

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: warn
short_description: Give an Ansible warning
description:
  - The role C(appliance.firewall.node) uses this module to warn of a host that stays open.
author: The appliance project
options:
  msg:
    description: The text of the warning.
    type: str
    required: true
attributes:
  check_mode:
    description: The module changes nothing.
    support: full
  diff_mode:
    description: The module shows no difference.
    support: none
"""

EXAMPLES = """
- name: Warn of an open host
  appliance.firewall.warn:
    msg: "{{ inventory_hostname }} is not protected."
"""

RETURN = """
msg:
  description: The text of the warning.
  type: str
  returned: success
"""


def main() -> None:
    module = AnsibleModule(argument_spec={"msg": {"type": "str", "required": True}}, supports_check_mode=True)
    module.warn(module.params["msg"])
    module.exit_json(msg=module.params["msg"])


if __name__ == "__main__":
    main()
