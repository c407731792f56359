"""Checks that the modules `rule` and `nat` have an option for each field in tests/data/rules.json, and turn it into its flag."""

import importlib
import json
import re
from pathlib import Path
from typing import Any
from unittest import mock

from ansible.module_utils import basic

# The options whose names differ from those of their fields.
OPTIONS = {"ports": "port", "on": "interface", "outOn": "out_interface"}


def separated(name: str, separator: str) -> str:
    return re.sub("(?=[A-Z])", separator, name).lower()


def words_of_task(verb: str, fields: dict[str, Any]) -> list[str]:
    """Runs the module without `ctl`. An option that the module lacks ends this program."""
    options = {OPTIONS.get(name, separated(name, "_")): value for name, value in fields.items()}
    arguments = json.dumps({"ANSIBLE_MODULE_ARGS": {"action": separated(verb, "-"), **options}})
    vars(basic).update(_ANSIBLE_ARGS=arguments.encode(), _ANSIBLE_PROFILE="legacy")

    module = importlib.import_module("plugins.modules.rule" if verb in ("allow", "deny") else "plugins.modules.nat")
    with mock.patch.object(module, "Ctl") as ctl, mock.patch.object(basic.AnsibleModule, "exit_json"):
        module.main()
    return list(ctl().change.call_args.args[1])


def words_of_field(name: str, value: list[str] | str | bool) -> list[str]:
    flag = f"--{separated(name, '-')}"
    if isinstance(value, list):
        return value if name == "ports" else [f"{flag}={item}" for item in value]
    return [flag if value is True else f"{flag}={value}"]


def main() -> None:
    for rule in json.loads(Path("tests/data/rules.json").read_text()):
        [(verb, fields)] = rule.items()
        words = words_of_task(verb, fields)
        for name, value in fields.items():
            assert set(words_of_field(name, value)) <= set(words), f"the task for {verb} loses {name}: {words}"


if __name__ == "__main__":
    main()
