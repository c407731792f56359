"""What the role must know about the node of a host."""

from __future__ import annotations

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.ctl import Ctl, find_program, own_member

DOCUMENTATION = """
module: node_info
short_description: Describe the node of this host and its cluster
description:
  - Reads the state on which the role C(appliance.firewall.node) decides. It fails if the node does not run or has no quorum.
author: The appliance project
attributes:
  check_mode:
    description: The module changes nothing.
    support: full
  diff_mode:
    description: The module shows no difference.
    support: none
"""

EXAMPLES = """
- name: Read the state of the node
  appliance.firewall.node_info:
  register: node
"""

RETURN = """
program:
  description: The path of C(appliance), or null if it is not installed. The other fields are then missing.
  type: str
  returned: success
name:
  description: The name of the node.
  type: str
  returned: if installed
address:
  description: The address at which other hosts can join.
  type: str
  returned: if installed
cluster:
  description: The id of the cluster.
  type: str
  returned: if installed
members:
  description: The names of all members.
  type: list
  elements: str
  returned: if installed
restricted:
  description: Whether the host is restricted, so that it cannot change the cluster.
  type: bool
  returned: if installed
has_endpoint:
  description: Whether the host is protected or observed, or has an endpoint in YAML.
  type: bool
  returned: if installed
"""


def main() -> None:
    module = AnsibleModule(argument_spec={}, supports_check_mode=True)
    if find_program(module) is None:
        module.exit_json(program=None)
    ctl = Ctl(module)
    status = ctl.cluster_status()
    own = own_member(status)
    endpoints = ctl.read("get", "hostendpoints")["items"]
    module.exit_json(
        program=ctl.program,
        name=own["name"],
        address=next(iter(own["api"]), None),
        cluster=status["cluster"],
        members=[member["name"] for member in status["members"] if member["role"] != "removed"],
        restricted=own.get("restricted", False),
        has_endpoint=any(endpoint["spec"].get("node") == own["name"] for endpoint in endpoints),
    )


if __name__ == "__main__":
    main()
