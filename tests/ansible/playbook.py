"""Runs ansible-playbook, without the work that each play and each task would otherwise repeat."""

import importlib
from pathlib import Path

from ansible import constants
from ansible.cli.playbook import main

# Each task has a forked process, which would import the filters and the tests again.
for name in ("filter.core", "filter.encryption", "filter.mathstuff", "test.core"):
    importlib.import_module(f"ansible.plugins.{name}")

# Ansible packs each module with its imports, and keeps the result only until the end of the playbook.
packed_modules = Path("packed-modules").absolute()
packed_modules.mkdir(exist_ok=True)
Path(vars(constants)["DEFAULT_LOCAL_TMP"], "ansiballz_cache").symlink_to(packed_modules)

main()
