"""Named child processes. Each one appends its output to NAME.log in the working directory."""

import signal
import subprocess
from typing import Any

running: dict[str, subprocess.Popen[bytes]] = {}


def spawn(name: str, command: str, **options: Any) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "a") as log:
        running[name] = subprocess.Popen(f"exec {command}", shell=True, stdout=log, stderr=log, **options)
    return running[name]


def stop(name: str, how: int = signal.SIGKILL) -> None:
    running[name].send_signal(how)
    running.pop(name).wait()
