"""Reads HTTP/1.1 messages."""

import socket


def receive(connection: socket.socket) -> bytes:
    """Returns no bytes if the connection was closed or reset."""
    try:
        return connection.recv(65536)
    except ConnectionError:
        return b""


def header(head: str, name: str) -> str:
    """Returns the value of a header, or an empty string. Both arguments must be in lowercase."""
    return head.partition(f"\r\n{name}:")[2].partition("\r")[0].strip()
