"""Builds the tests, runs them side by side, and ends with the failures. The Makefile calls it:

    python3 tests/schedule SUITE [NAME...]

SUITE is the name of the target, such as `test`. With NAME, only the tests run whose names contain one of them.

`programs` asks cargo for the test programs, `suites` divides their tests into jobs, `pool` runs the jobs, and `report` prints the results.
"""

import argparse
import os
import signal
import sys

import pool
import programs
import suites
from job import LOGS
from report import Report
from suites import Suite


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--no-build", action="store_true", help="use the programs of the last build")
    parser.add_argument("suite", choices=[suite.value for suite in Suite])
    parser.add_argument("names", nargs="*", metavar="NAME")
    arguments = parser.parse_args()
    suite = Suite(arguments.suite)

    # The user must own this folder and all that cargo writes, so both come before sudo.
    logs = LOGS / suite.value
    logs.mkdir(parents=True, exist_ok=True)
    build_log = logs / "build.json"
    if not arguments.no_build:
        programs.build(build_log, with_root_programs=suite.needs_root)

    if suite.needs_root and os.geteuid() != 0:
        os.execvp("sudo", ["sudo", "-E", sys.executable, "-B", sys.argv[0], "--no-build", *sys.argv[1:]])

    jobs = suites.jobs(suite, programs.built(build_log), arguments.names, logs)
    if not jobs and (arguments.names or suite != Suite.QUICK):
        sys.exit(f"make {suite.value} has no test whose name contains: {' '.join(arguments.names)}")

    # The jobs have sessions of their own, so they end only if this program ends them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.default_int_handler)

    # A shell starts a background command with SIGINT ignored. The jobs would inherit that, and a test that types Ctrl-C would never end.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    report = Report(suite.value, jobs, logs, sys.stdout)
    try:
        pool.run(jobs, report, suite.concurrency)
    except KeyboardInterrupt:
        pass
    return 0 if report.finish() else 1


sys.exit(main())
