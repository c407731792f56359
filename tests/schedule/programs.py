"""The test programs that cargo builds."""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from job import ROOT


@dataclass(frozen=True)
class Program:
    name: str
    folder: Path
    executable: Path
    needs_root: bool

    def tests(self, *, ignored: bool) -> list[str]:
        """The names of the tests with `#[ignore]`, or of all others."""
        ignored_tests = self._list("--ignored")
        return ignored_tests if ignored else [test for test in self._list() if test not in ignored_tests]

    def _list(self, *options: str) -> list[str]:
        listing = subprocess.check_output([self.executable, "--list", "--format", "terse", *options], text=True)
        return [line.removesuffix(": test") for line in listing.splitlines()]


def build(log: Path, *, with_root_programs: bool) -> None:
    """Builds the test programs. The programs that need root have `test = false`, so `--tests` does not select them."""
    selections = [["--bins", "--test", "*"], ["--tests"]] if with_root_programs else [["--tests"]]

    with log.open("w") as messages:
        for selection in selections:
            command = ["cargo", "build", "--message-format", "json-render-diagnostics", *selection]
            status = subprocess.call(command, cwd=ROOT, stdout=messages)
            if status != 0:
                sys.exit(status)


def built(log: Path) -> list[Program]:
    """The test programs in the log of a build."""
    programs = set()
    for line in log.read_text().splitlines():
        message = json.loads(line)
        if message["reason"] != "compiler-artifact" or not message["profile"]["test"]:
            continue

        folder = Path(message["manifest_path"]).parent
        target = message["target"]
        name = f"{folder.name}-{target['name']}" if target["kind"] == ["test"] else folder.name
        programs.add(Program(name, folder, Path(message["executable"]), needs_root=not target["test"]))

    return sorted(programs, key=lambda program: program.name)
