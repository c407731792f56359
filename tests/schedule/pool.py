"""Runs as many jobs at once as keep the processors busy.

Some tests only wait for timers, and others run seven nodes. A fixed number of jobs would leave the machine idle with the former, and
starve the nodes of the latter. So the kernel's run queue decides when the next job starts.
"""

import os
import time
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

from job import Job, RunningJob
from report import Report

CORES = len(os.sched_getaffinity(0))
TICK_SECONDS = 0.05

# The run queue is averaged over so many ticks. They all follow the last start, so that they include the load of that job.
SAMPLES = 8
RUNNABLE_THREADS_MAX = 3 * CORES


@dataclass(frozen=True)
class Concurrency:
    """So many jobs run on a busy machine, and on an idle one."""

    least: int
    most: int


def run(jobs: list[Job], report: Report, concurrency: Concurrency) -> None:
    """Starts the jobs in their order, and reports each result. An exception ends all running jobs."""
    waiting = deque(jobs)
    running: list[RunningJob] = []
    run_queue: deque[int] = deque(maxlen=SAMPLES)

    try:
        while waiting or running:
            run_queue.append(runnable_threads())
            has_room = len(run_queue) == SAMPLES and mean(run_queue) < RUNNABLE_THREADS_MAX
            if waiting and len(running) < (concurrency.most if has_room else concurrency.least):
                running.append(RunningJob(waiting.popleft()))
                run_queue.clear()

            for running_job in running.copy():
                if result := running_job.poll():
                    running.remove(running_job)
                    report.add(result)

            report.show_progress([running_job.job for running_job in running])
            time.sleep(TICK_SECONDS)
    finally:
        for running_job in running:
            running_job.kill()


def runnable_threads() -> int:
    """The number of threads that run or wait for a processor, without this one."""
    runnable, _ = Path("/proc/loadavg").read_text().split()[3].split("/")
    return int(runnable) - 1
