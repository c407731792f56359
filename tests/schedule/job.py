"""A job is one process with one or more tests. This file starts it, and reads the failures from its log."""

import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOGS = ROOT / "target/test-logs"

MESSAGE_LINES_MAX = 12
LINE_LENGTH_MAX = 300

# The formats of Rust's test harness.
PASSED = re.compile(r"^test (\S+)(?: - should panic)? \.\.\. ok", re.MULTILINE)
CAPTURED_OUTPUT = re.compile(r"^---- (\S+) stdout ----$", re.MULTILINE)
MESSAGE_START = re.compile(r"^(thread .* panicked at |error: expect test failed)", re.MULTILINE)
MESSAGE_END = re.compile(r"^(stack backtrace:|note: run with `RUST_BACKTRACE|---- log of |failures:$)", re.MULTILINE)
COLOUR = re.compile(r"\x1b\[[0-9;]*m")


@dataclass(frozen=True)
class Job:
    name: str
    tests: list[str]
    command: list[str]
    folder: Path
    log: Path
    needs_root: bool = False
    environment: dict[str, str] = field(default_factory=lambda: dict(os.environ))
    # A job that needs longer has a test that hangs. The limit lets CI show that test before CI reaches its own limit.
    seconds_max: float = 25 * 60
    # If the job passes, this file gets the time of its start.
    stamp: Path | None = None


@dataclass(frozen=True)
class Failure:
    test: str
    message: str
    log: Path


@dataclass(frozen=True)
class Result:
    job: Job
    seconds: float
    cpu_seconds: float
    passed: int
    failures: list[Failure]


class RunningJob:
    def __init__(self, job: Job) -> None:
        self.job = job
        self.start = time.monotonic()
        self.start_date = time.time()
        self.has_timed_out = False

        if job.stamp:
            job.stamp.unlink(missing_ok=True)

        # Under sudo, the owner of the clone runs the tests that need no root, because they can write to the clone.
        owner = ROOT.stat()
        drops_root = not job.needs_root and os.geteuid() == 0 and os.environ.get("SUDO_UID") == str(owner.st_uid)

        with job.log.open("w") as log:
            self.process = subprocess.Popen(
                job.command,
                cwd=job.folder,
                env=job.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user=owner.st_uid if drops_root else None,
                group=owner.st_gid if drops_root else None,
                extra_groups=[] if drops_root else None,
                start_new_session=True,
            )

    def poll(self) -> Result | None:
        """Returns the result if the job has ended."""
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        seconds = time.monotonic() - self.start
        if pid == 0:
            if seconds > self.job.seconds_max:
                self.has_timed_out = True
                self.kill()
            return None

        self.process.returncode = os.waitstatus_to_exitcode(status)
        cpu_seconds = usage.ru_utime + usage.ru_stime
        if status != 0:
            log = COLOUR.sub("", self.job.log.read_text(errors="replace"))
            passed = set(PASSED.findall(log)).intersection(self.job.tests)
            return Result(self.job, seconds, cpu_seconds, len(passed), self._failures(log, passed))

        if self.job.stamp:
            self.job.stamp.touch()
            os.utime(self.job.stamp, (self.start_date, self.start_date))
        return Result(self.job, seconds, cpu_seconds, len(self.job.tests), [])

    def kill(self) -> None:
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass

    def _failures(self, log: str, passed: set[str]) -> list[Failure]:
        parts = CAPTURED_OUTPUT.split(log)
        outputs = {test: output for test, output in zip(parts[1::2], parts[2::2]) if test in self.job.tests}
        if outputs:
            return [Failure(test, message(output), self.job.log) for test, output in outputs.items()]

        # The harness starts the tests in their order. So if it crashes or hangs, the first one without a result is the suspect.
        suspect = next((test for test in self.job.tests if test not in passed), self.job.name)
        text = message(log)
        if self.has_timed_out:
            text += f"\n{self.job.name} was killed, because it had not ended after {self.job.seconds_max:.0f} s"
        elif self.process.returncode < 0:
            text += f"\n{self.job.name} ended with {signal.Signals(-self.process.returncode).name}"
        return [Failure(suspect, text.strip(), self.job.log)]


def message(output: str) -> str:
    """The beginning of the first panic, or else the end of the output."""
    start = MESSAGE_START.search(output)
    if start:
        panic = MESSAGE_END.split(output[start.start() :])[0]
        lines = [line for line in panic.splitlines() if line][:MESSAGE_LINES_MAX]
    else:
        lines = [line for line in output.splitlines() if line and not PASSED.match(line)][-MESSAGE_LINES_MAX:]

    return "\n".join(line[:LINE_LENGTH_MAX] for line in lines)
