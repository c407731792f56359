"""Runs the tasks on standard input in check mode, and prints a line of JSON for each. tests/web/doors.js sends them.

As in a play, PyYAML reads a task, and Ansible converts its options. A play would also start Python for each task, which takes much longer.
"""

import importlib
import json
import os
import sys

import yaml
from ansible.module_utils import basic


def main() -> None:
    for task in yaml.safe_load(sys.stdin):  # type: ignore[no-untyped-call]
        [(name, options)] = task.items()
        module = importlib.import_module(f"plugins.modules.{name}")
        arguments = json.dumps({"ANSIBLE_MODULE_ARGS": {**options, "_ansible_check_mode": True}})
        vars(basic).update(_ANSIBLE_ARGS=arguments.encode(), _ANSIBLE_PROFILE="legacy")

        # A module keeps its warnings in global variables, so each task gets a process.
        if os.fork() == 0:
            try:
                module.main()
            except SystemExit:
                sys.stdout.flush()
                os._exit(0)
        _, status = os.wait()
        assert status == 0, f"the module has crashed: {task}"


if __name__ == "__main__":
    main()
