"""Keeps the bytecode of the files that Python imports from ZIP archives. `host` installs this file as `sitecustomize`.

Ansible sends each task as such an archive, and compiling its files takes longer than the task.
"""

import hashlib
import marshal
import os
import zipimport
from pathlib import Path


def compile_once(path: str, source: bytes) -> object:
    cached = Path("/run/bytecode", hashlib.sha256(source).hexdigest())
    if not cached.exists():
        # Another task must not read half of the file.
        unfinished = cached.with_suffix(f".{os.getpid()}")
        unfinished.write_bytes(marshal.dumps(compile(source, path, "exec", dont_inherit=True)))
        unfinished.replace(cached)

    return marshal.loads(cached.read_bytes())


vars(zipimport)["_compile_source"] = compile_once
