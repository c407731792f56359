"""Checks what the ansible-doc in the first argument shows for the collection in the current folder."""

import json
import re
import subprocess
import sys
from pathlib import Path


def ansible_doc(*arguments: str) -> str:
    done = subprocess.run([sys.argv[1], *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "[WARNING]" not in done.stderr, done.stderr
    return done.stdout


def main() -> None:
    modules = [f"appliance.firewall.{path.stem}" for path in Path("plugins/modules").glob("*.py")]
    pages = json.loads(ansible_doc("--json", *modules))
    for module in modules:
        assert pages[module]["return"], f"{module} lacks RETURN"
        assert "check_mode" in pages[module]["doc"].get("attributes", {}), f"{module} does not describe its check mode"

    role = ansible_doc("--type", "role", "appliance.firewall.node")
    for variable in re.findall(r"^(\w+):", Path("roles/node/defaults/main.yml").read_text(), re.MULTILINE):
        assert re.search(rf"^\W*{variable}\b", role, re.MULTILINE), f"argument_specs.yml lacks {variable}"

    # ansible-core 2.14 prints newer markup, such as O(name), as it is.
    markup = re.findall(r"\b[A-Z]{1,2}\(\S*", ansible_doc(*modules) + role)
    assert not markup, f"{sys.argv[1]} does not know this markup: {markup}"


if __name__ == "__main__":
    main()
