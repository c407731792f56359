"""Reads the files of the module `rules_file` on the controller."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible.module_utils.common.validation import check_type_list
from ansible.plugins.action import ActionBase


class ActionModule(ActionBase):
    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        options = dict(self._task.args)
        src, content = options.pop("src", None), options.pop("content", None)
        if (src is None) == (content is None):
            raise AnsibleActionFail("give either `src` or `content`")
        if not isinstance(content if src is None else src, str) or src == "":
            raise AnsibleActionFail("`src` must be the name of a file, or `content` its text")

        path = None if src is None else self._find(src)
        name = "content" if path is None else path.name
        files = {name: content if path is None else read(path)}
        for listed in check_type_list(options.pop("lists", None) or []):
            if not isinstance(listed, str) or not listed.strip():
                raise AnsibleActionFail(f"`lists` has the entry {listed!r}; name a file, or remove the entry")
            # The module writes each file below its temporary folder.
            if Path(listed).is_absolute() or ".." in Path(listed).parts:
                raise AnsibleActionFail(f"the list {listed} must be in or below the folder of the rules file")
            files[listed] = read(self._find(listed) if path is None else path.parent / listed)
        try:
            result: dict[str, Any] = self._execute_module(
                module_name="appliance.firewall.rules_file",
                module_args={**options, "name": name, "files": files},
                task_vars=task_vars,
            )
        finally:
            self._remove_tmp_path(self._connection._shell.tmpdir)  # type: ignore[no-untyped-call]
        return result

    def _find(self, name: str) -> Path:
        return Path(self._find_needle("files", name))  # type: ignore[no-untyped-call]


def read(path: Path) -> str:
    try:
        return path.read_bytes().decode()
    except (OSError, UnicodeDecodeError) as error:
        raise AnsibleActionFail(f"cannot read {path}: {error}") from error
