"""Builds the guest's file system, and boots it in QEMU without a network device."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

SOURCES = Path(__file__).resolve().parent
MEMORY_MIB = 4096


def build_initramfs(packages: Path, binary: Path, directory: Path) -> Path:
    root = directory / "root"
    busybox = next(path for path in (packages / "bin/busybox", packages / "usr/bin/busybox") if path.exists())
    files = {"init": SOURCES / "init.sh", "bin/busybox": busybox, "bin/tidegate": binary}
    files |= {library.lstrip("/"): Path(library) for library in shared_libraries(binary)}
    for name, source in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / name)
    subprocess.run(["gcc", "-O2", "-Wall", "-Wextra", "-static", "-o", root / "bin/traffic", SOURCES / "traffic.c"], check=True)

    archive = directory / "initramfs"
    names = "".join(f"{path.relative_to(root)}\n" for path in sorted(root.rglob("*")))
    with archive.open("wb") as output:
        subprocess.run([busybox, "cpio", "-o", "-H", "newc"], input=names.encode(), stdout=output, cwd=root, check=True)
    return archive


def boot(packages: Path, initramfs: Path, variables: dict[str, int], timeout: int) -> Iterator[str]:
    """Yields the console's lines until the guest powers off. `variables` becomes the environment of init.sh."""
    (kernel,) = packages.glob("boot/vmlinuz-*")
    settings = " ".join(f"{name}={value}" for name, value in variables.items())
    # Emulation also works on hosts without KVM.
    command: list[str | Path] = [
        "timeout", "--foreground", str(timeout), packages / "usr/bin/qemu-system-x86_64",
        "-L", packages / "usr/share/qemu", "-L", packages / "usr/share/seabios",
        "-machine", "q35", "-accel", "tcg", "-cpu", "max", "-m", str(MEMORY_MIB),
        "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none", "-serial", "stdio",
        "-kernel", kernel, "-initrd", initramfs,
        "-append", f"console=ttyS0 quiet panic=-1 mitigations=off nosoftlockup {settings}",
    ]
    environment = os.environ | {
        "LD_LIBRARY_PATH": f"{packages}/usr/lib/x86_64-linux-gnu:{packages}/lib/x86_64-linux-gnu",
        "QEMU_MODULE_DIR": f"{packages}/usr/lib/x86_64-linux-gnu/qemu",
    }
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace") as qemu:
        assert qemu.stdout is not None
        try:
            for line in qemu.stdout:
                yield line.rstrip()
        except BaseException:
            qemu.terminate()
            raise
    if qemu.returncode == 124:
        raise TimeoutError(f"the guest did not finish within {timeout} s; raise --timeout on a slow host")


def shared_libraries(binary: Path) -> list[str]:
    """Returns the paths of the libraries and the dynamic loader. A static binary has none."""
    listing = subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout
    return re.findall(r"(/\S+) \(0x", listing)
