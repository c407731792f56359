"""`appliance ctl join`."""

from __future__ import annotations

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.ctl import Ctl

DOCUMENTATION = """
module: join
short_description: Make this host a member of a cluster
description:
  - Runs C(appliance ctl join) for the role C(appliance.firewall.node).
  - The join is refused if the node has other members or rules of its own.
author: The appliance project
options:
  address:
    description: The address of a member, with its port.
    type: str
    required: true
  token:
    description: The join token. The command reads it from standard input, where other users cannot see it.
    type: str
    required: true
"""

EXAMPLES = """
- name: Join the cluster
  appliance.firewall.join:
    address: 10.0.0.1:6443
    token: "{{ join_token }}"
"""


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "address": {"type": "str", "required": True},
            "token": {"type": "str", "required": True, "no_log": True},
        }
    )
    module.exit_json(**Ctl(module).write(["join", "--", module.params["address"]], stdin=module.params["token"]))


if __name__ == "__main__":
    main()
