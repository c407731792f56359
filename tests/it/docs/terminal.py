"""Runs a shell script in a terminal of 80 columns, and prints what the terminal has received.

    terminal.py SCRIPT QUESTION ANSWER LAST_LINE

The answer is typed after each question. If LAST_LINE is not empty, the script continues in the background after it has printed that line.
"""

import os
import pty
import sys

script, question, answer, last_line = sys.argv[1:]

child, terminal = pty.fork()
if child == 0:
    os.environ.update(TERM="xterm", LC_ALL="C.UTF-8", NO_COLOR="1", PAGER="cat")
    os.execvp("bash", ["bash", "-c", f"stty cols 80 rows 50; . {script}"])


def read_byte() -> bytes:
    """Linux reports the end of a terminal's output as an error."""
    try:
        return os.read(terminal, 1)
    except OSError:
        return b""


printed = b""
while byte := read_byte():
    os.write(1, byte)
    printed += byte

    if printed.endswith(question.encode()):
        os.write(terminal, f"{answer}\n".encode())

    if last_line and printed.endswith(last_line.encode()):
        if os.fork() == 0:
            while read_byte():
                pass
        sys.exit(0)

sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
