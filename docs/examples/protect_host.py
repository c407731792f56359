#!/usr/bin/env python3
"""Protects this host and opens a port, with the API alone. Run it as root."""

import argparse
import http.client
import json
import socket
import sys
from typing import Any


def run(socket_path: str, spec: dict[str, Any]) -> bool:
    """Sends one command, prints its result, and returns whether it changed anything."""
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(socket_path)
    headers = {"Content-Type": "application/json"}
    body = json.dumps({"spec": spec})
    connection.request("POST", "/apis/appliance/v1/commands", body, headers)
    response = connection.getresponse()
    result = json.load(response)
    connection.close()
    if response.status != http.client.CREATED:
        sys.exit(result["message"])
    status = result["status"]
    for warning in status.get("warnings", []):
        print(f"{warning['reason']}: {warning['message']}", file=sys.stderr)
    for message in status.get("messages", []):
        print(message)
    return bool(status["changed"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", help="for example 443/tcp or https")
    parser.add_argument("--socket", default="/run/appliance/appliance.sock")
    args = parser.parse_args()
    try:
        # The rule comes first, so that the port is never closed.
        opened = run(args.socket, {"allow": {"ports": [args.port]}})
        protected = run(args.socket, {"protect": {}})
    except OSError as error:
        sys.exit(f"cannot use {args.socket}: {error}")
    print("changed" if opened or protected else "unchanged")


if __name__ == "__main__":
    main()
