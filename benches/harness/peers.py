"""Configures and launches HAProxy and nginx: in the foreground, with one thread, logging to stderr.

A suite supplies only the sections that it measures. It also runs the command, because suites differ
in the namespace, the group and the lifetime of their processes.
"""

from collections.abc import Iterable
from pathlib import Path

STREAM_MODULE = "ngx_stream_module"


def write_haproxy_config(file: Path, sections: str, max_connections: int) -> None:
    file.write_text(f"global\n  nbthread 1\n  maxconn {max_connections}\n{sections}")


def haproxy_command(file: Path, local_peer: str | None = None) -> list[str]:
    """`local_peer` is the name of this process in the `peers` section."""
    peer_option = ["-L", local_peer] if local_peer else []
    return ["haproxy", "-db", *peer_option, "-f", str(file)]


def write_nginx_config(
    file: Path,
    sections: str,
    modules: Iterable[str] = (),
    max_connections: int = 4096,
    multi_accept: bool = False,
) -> None:
    """nginx runs without a master process, so that a suite can measure its CPU time by one PID."""
    accept = " multi_accept on;" if multi_accept else ""
    file.write_text(
        "".join(map(load_module, modules))
        + f"daemon off; master_process off; error_log stderr; pid {file.stem}.pid;\n"
        + f"events {{ worker_connections {max_connections};{accept} }}\n{sections}\n"
    )


def nginx_command(file: Path) -> list[str]:
    """Relative paths in the configuration refer to the directory of `file`."""
    file = file.absolute()
    return ["nginx", "-e", "stderr", "-p", str(file.parent), "-c", str(file)]


def nginx_temp_paths(suffix: str = "") -> str:
    """Returns `http` directives that keep nginx's temporary files beside its configuration."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    return "".join(f"{kind}_temp_path {kind}{suffix};" for kind in kinds)


def load_module(name: str) -> str:
    path = next(Path("/usr").glob(f"lib*/nginx/modules/{name}.so"), None)
    if path is None and name == STREAM_MODULE:
        return ""  # Some builds of nginx include this module.
    # If the module is not installed, nginx reports the missing file.
    return f"load_module {path or f'/usr/lib/nginx/modules/{name}.so'};\n"
