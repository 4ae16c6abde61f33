"""Named child processes. Each one appends its output to NAME.log in the working directory."""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psutil

running: dict[str, subprocess.Popen[bytes]] = {}


def spawn(name: str, command: str, **options: Any) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "a") as log:
        running[name] = subprocess.Popen(f"exec {command}", shell=True, stdout=log, stderr=log, **options)
    return running[name]


def stop(name: str, how: int = signal.SIGKILL) -> None:
    running[name].send_signal(how)
    running.pop(name).wait()


@contextmanager
def frozen(processes: list[psutil.Process]) -> Iterator[None]:
    send_signal(processes, signal.SIGSTOP)
    yield
    send_signal(processes, signal.SIGCONT)


def send_signal(processes: list[psutil.Process], how: int) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):  # PostgreSQL has a process for each session.
            process.send_signal(how)
