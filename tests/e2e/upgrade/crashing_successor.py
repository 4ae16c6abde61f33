"""Acts as a new process that reports that it is ready, and then crashes during the handover.

usage: crashing_successor.py GOSSIP_ADDRESS
"""

import json
import socket
import struct
import sys

HEADER = struct.Struct(">?QIII")
link = socket.socket(fileno=0)


def read_request() -> int:
    """Reads one request, discards its contents, and returns its ID."""
    _, request_id, body, data, descriptors = HEADER.unpack(link.recv(HEADER.size, socket.MSG_WAITALL))
    # A test has fewer descriptors than fit into one batch, which is attached to one byte.
    link.recv(body + data + min(descriptors, 1), socket.MSG_WAITALL)
    return request_id


def reply(request_id: int, result: dict[str, object]) -> None:
    body = json.dumps({"Ok": result}).encode()
    link.sendall(HEADER.pack(True, request_id, len(body), 0, 0) + body)


reply(read_request(), {"version": "9.9.9"})
membership = {"label": "default", "address": sys.argv[1]}
reply(read_request(), {"membership": membership, "listeners": ["0.0.0.0:80"], "has_lookups": True})
read_request()
sys.exit(7)
