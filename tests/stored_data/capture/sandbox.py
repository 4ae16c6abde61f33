"""Runs a scenario in its own namespaces, so that no path or name of the host enters a fixture."""

import ctypes
import multiprocessing
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import ParamSpec

ROOT = Path("/var/lib/tidegate")
BINARY = ROOT / "bin/tidegate"
LOGS = ROOT / "logs"
# The address of the scenario itself, with the backends and the other services.
GATEWAY = "10.0.0.254"

# CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWPID and CLONE_NEWNET.
_NAMESPACES = 0x0002_0000 | 0x0400_0000 | 0x2000_0000 | 0x4000_0000

P = ParamSpec("P")


def run(binary: Path, scenario: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
    """Calls `scenario` in a child process, with `binary` installed. Exits if it fails."""
    context = multiprocessing.get_context("fork")
    child = context.Process(target=_isolate, args=(binary, lambda: scenario(*args, **kwargs)))
    child.start()
    child.join()
    if child.exitcode != 0:
        sys.exit("the scenario failed")


def add_host(name: str, address: str) -> list[str]:
    """Creates a network namespace, and returns the prefix that runs a command in it."""
    _run(f"ip netns add {name}")
    _run(f"ip link add {name} up master bridge0 type veth peer name eth0 netns {name}")
    _run(f"ip -n {name} address add {address}/24 dev eth0")
    _run(f"ip -n {name} link set eth0 up")
    _run(f"ip -n {name} link set lo up")
    return ["ip", "netns", "exec", name]


def _isolate(binary: Path, scenario: Callable[[], None]) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(_NAMESPACES) != 0:
        sys.exit(f"cannot create namespaces: {os.strerror(ctypes.get_errno())}; run as root")
    # The next child is the namespace's first process. When it exits, the kernel ends all others.
    if pid := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    try:
        _prepare(binary)
        scenario()
    except BaseException:
        for log in sorted(LOGS.glob("*")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
        raise


def _prepare(binary: Path) -> None:
    _run("mount --make-rprivate /")
    _run("mount -t proc proc /proc")
    _run("mount -t tmpfs tmpfs /run")
    _run(f"mount -t tmpfs -o mode=755 tmpfs {ROOT.parent}")
    socket.sethostname("fixture")
    BINARY.parent.mkdir(parents=True)
    LOGS.mkdir()
    shutil.copy(binary, BINARY)
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ["PATH"] = path
    _run("ip link set lo up")
    # A bridge without its own MAC address changes that address when a port is added.
    _run("ip link add bridge0 up address 02:00:00:00:00:01 type bridge")
    _run(f"ip address add {GATEWAY}/24 dev bridge0")


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)
