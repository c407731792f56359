"""Runs the command lines of standard input through a proxy to the local node, and writes the requests and responses to a file.

    proxy.py FILE

Times and random names get fixed values, so that a new recording changes as little as possible in the texts.
"""

import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from typing import Any

NODE_SOCKET = "/run/appliance/appliance.sock"

# The version is left out, because a later `ctl` would warn of it.
HEADERS = {"content-type", "warning", "appliance-node", "appliance-state-warnings"}

# All changes seem to be made at noon, and the commands run five minutes later.
NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)
NOW = "2027-01-01T12:05:00Z"
HOUR = timedelta(hours=1)

# The values differ, so that a view which shows the wrong field has another text.
DURATIONS = {
    "seconds": 600,
    "watchedSeconds": 300,
    "firstSecondsAgo": 240,
    "answeredSecondsAgo": 130,
    "lastSecondsAgo": 12,
    "secondsLeft": 295,
    "silentSeconds": 45,
    "lastContactMs": 40_000,
    "reportedMs": 50_000,
}

# A repeated request gets its first response, so a pipe and a terminal show the same facts.
exchanges: dict[tuple[str, str, bytes], dict[str, Any]] = {}


class Proxy(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key = (self.command, self.path, body)
        if key not in exchanges:
            exchanges[key] = self.ask_node(body)

        exchange = exchanges[key]
        response = json.dumps(exchange["response"]).encode()
        self.send_response_only(exchange["status"])
        for name, value in [*exchange["headers"], ("content-length", str(len(response)))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response)

    do_POST = do_GET

    def ask_node(self, body: bytes) -> dict[str, Any]:
        with socket.socket(socket.AF_UNIX) as stream:
            stream.connect(NODE_SOCKET)
            node = HTTPConnection("localhost")
            node.sock = stream
            node.request(self.command, self.path, body, dict(self.headers))
            response = node.getresponse()

            return {
                "request": f"{self.command} {self.path}",
                "body": json.loads(body or "null", object_hook=with_fixed_clock),
                "status": response.status,
                "headers": [header for header in response.getheaders() if header[0].lower() in HEADERS],
                "response": fixed(json.load(response)),
            }


def with_fixed_clock(fields: dict[str, Any]) -> dict[str, Any]:
    """Some requests have the time of `ctl`."""
    return {**fields, "now": NOW} if "now" in fields else fields


def fixed(value: Any, field: str = "") -> Any:
    """Replaces what differs between two recordings."""
    match value:
        # A suggestion says for how many seconds each host has watched.
        case dict() if field == "hosts":
            return {host: fixed(inner, "watchedSeconds") for host, inner in value.items()}
        case dict():
            return {name: fixed(inner, name) for name, inner in value.items()}
        case list():
            return [fixed(inner) for inner in value]
        case int():
            return DURATIONS.get(field, value)
        case str():
            value = re.sub(r"\bt-[a-z0-9]{5}\b", "t-n9hqt", value)
            value = re.sub(r"\btoken [0-9a-f]{10}\b", "token 29c42219bb", value)
            value = re.sub(r"\bmember [0-9a-f]{16}\b", "member e83c7a9943d05d58", value)
            return re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", fixed_time, value)
    return value


def fixed_time(found: re.Match[str]) -> str:
    """A time keeps its distance from the present in whole hours."""
    hours = round((datetime.fromisoformat(found[0]) - datetime.now(UTC)) / HOUR)
    return f"{NOON + hours * HOUR:%Y-%m-%dT%H:%M:%SZ}"


def run(commands: list[str]) -> None:
    with tempfile.TemporaryDirectory() as folder, ThreadingUnixStreamServer(f"{folder}/socket", Proxy) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()

        for command in commands:
            for form in ["plain", "pretty"]:
                variables = {**os.environ, "APPLIANCE_SOCKET": f"{folder}/socket", "APPLIANCE_OUTPUT": form}
                subprocess.run(["appliance", *shlex.split(command)], env=variables, capture_output=True, check=False)
        server.shutdown()


def one_per_line(values: list[Any]) -> str:
    return "[\n" + ",\n".join(json.dumps(value, separators=(",", ":")) for value in values) + "\n]"


def main() -> None:
    commands = sys.stdin.read().splitlines()
    run(commands)

    lists = f'"commands": {one_per_line(commands)},\n"exchanges": {one_per_line(list(exchanges.values()))}'
    Path(sys.argv[1]).write_text(f'{{\n"now": "{NOW}",\n{lists}\n}}\n')


if __name__ == "__main__":
    main()
