"""Prints the progress of a run, and at its end the failures."""

import os
import shlex
import shutil
import textwrap
import time
from pathlib import Path
from typing import TextIO

from job import ROOT, Failure, Job, Result

# A terminal shows the progress in one line that is rewritten. A log gets a new line each time.
TERMINAL_INTERVAL_SECONDS = 1
LOG_INTERVAL_SECONDS = 30
ERASE_LINE = "\r\x1b[K"

# With more failures, each message is cut to its first lines, so that the list fits on the screen.
FULL_MESSAGES_MAX = 3
SHORT_MESSAGE_LINES = 4

SEED_VARIABLES = ["APPLIANCE_SEED", "PROPTEST_RNG_SEED", "SIM_FIRST"]


class Report:
    def __init__(self, target: str, jobs: list[Job], logs: Path, output: TextIO) -> None:
        self.target = target
        self.jobs = jobs
        self.logs = logs
        self.output = output
        self.total = sum(len(job.tests) for job in jobs)
        self.results: list[Result] = []
        self.failures: list[Failure] = []
        self.start = time.monotonic()
        self.next_progress = self.start

    def add(self, result: Result) -> None:
        self.results.append(result)
        self.failures += result.failures

        for failure in result.failures:
            self._print(f"FAILED {failure.test}")

    def show_progress(self, running: list[Job]) -> None:
        """Shows the counts and the oldest running job, unless they were shown a moment ago."""
        now = time.monotonic()
        if now < self.next_progress or not running:
            return

        line = f"[{self._elapsed()}] {self._counts()}; {len(running)} running, the oldest is {running[0].name}"
        if self.output.isatty():
            self._print(line[: shutil.get_terminal_size().columns - 1], end="")
            self.next_progress = now + TERMINAL_INTERVAL_SECONDS
        else:
            self._print(line)
            self.next_progress = now + LOG_INTERVAL_SECONDS

    def finish(self) -> bool:
        """Prints the failures and the counts, and writes the files `failures` and `durations`. Returns whether all jobs have passed."""
        by_cpu_time = sorted(self.results, key=lambda result: -result.cpu_seconds)
        rows = [f"{result.cpu_seconds:7.1f} {result.seconds:7.1f}  {result.job.name}\n" for result in by_cpu_time]
        (self.logs / "durations").write_text("  CPU s  real s\n" + "".join(rows))

        failures = "".join(self._describe(failure) for failure in self.failures)
        (self.logs / "failures").write_text(failures)
        self._print(failures)

        is_complete = len(self.results) == len(self.jobs)
        ending = "ended" if is_complete else "was interrupted"
        self._print(f"make {self.target} {ending} after {self._elapsed()}: {self._counts()}.")
        return is_complete and not self.failures

    def _describe(self, failure: Failure) -> str:
        message = failure.message
        if len(self.failures) > FULL_MESSAGES_MAX:
            message = "\n".join(message.splitlines()[:SHORT_MESSAGE_LINES])

        seeds = [f"{name}={os.environ[name]}" for name in SEED_VARIABLES if name in os.environ]
        command = shlex.join(["make", self.target, f"ONLY={failure.test}", *seeds])

        return (
            f"\nFAILED {failure.test}\n"
            f"{textwrap.indent(message, '    ')}\n"
            f"  log:    {os.path.relpath(failure.log, ROOT)}\n"
            f"  repeat: {command}\n"
        )

    def _counts(self) -> str:
        passed = sum(result.passed for result in self.results)
        return f"{passed} of {self.total} tests passed, {len(self.failures)} failed"

    def _elapsed(self) -> str:
        minutes, seconds = divmod(round(time.monotonic() - self.start), 60)
        return f"{minutes}:{seconds:02}"

    def _print(self, text: str, end: str = "\n") -> None:
        print(ERASE_LINE if self.output.isatty() else "", text, sep="", end=end, file=self.output, flush=True)
