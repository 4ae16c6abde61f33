#!/usr/bin/env python3
"""Measures a node with 5,000 certificates, each with its own certificate file and key file.

idle     The CPU time without traffic, next to that of a node with one certificate.
renewal  The time from overwriting a certificate until the node has loaded it. The certificate is
         in the middle of the polling order, so the worst case takes about twice as long.

The script needs Linux, Python 3.11 and the Debian package openssl.
"""

from collections.abc import Iterable, Iterator

from harness.bench import Bench, Row, main, output, rules
from harness.node import Node, free_port

CERTIFICATES = 5000


def issue(bench: Bench, indexes: Iterable[int]) -> None:
    """Writes copies of a new wildcard certificate and its key."""
    options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=sites"
    names = "subjectAltName=DNS:*.sites.test"
    key_file = bench.directory / "new.key"
    certificate = output("openssl", "req", *options.split(), "-addext", names, "-keyout", key_file)
    key = key_file.read_text()
    for index in indexes:
        bench.write(f"{index:04}.crt", certificate)
        bench.write(f"{index:04}.key", key).chmod(0o600)


def start_node(bench: Bench, name: str, count: int) -> Node:
    entries = ", ".join(
        f"{{ server_name: s{index}.sites.test, cert: {index:04}.crt, key: {index:04}.key }}"
        for index in range(count)
    )
    tls = f"tls: {{ certificates: [{entries}] }}"
    return bench.start_node(name, rules(free_port(), free_port(), tls))


def measure_idle(bench: Bench) -> Iterator[Row]:
    issue(bench, range(CERTIFICATES))
    one, many = start_node(bench, "one", 1), start_node(bench, "many", CERTIFICATES)
    yield Row("Idle CPU, 1 certificate", f"{one.idle_load():.2%}")
    yield Row(f"Idle CPU, {CERTIFICATES:,} certificates", f"{many.idle_load():.2%}", "At most 2%")


def measure_renewal(bench: Bench) -> Iterator[Row]:
    issue(bench, range(CERTIFICATES))
    node, log = start_node(bench, "node", CERTIFICATES), bench.directory / "node.log"
    issue(bench, [CERTIFICATES // 2])
    usage = node.measure(lambda: node.wait_until(lambda: "reloaded" in log.read_text()))
    yield Row("A renewal takes effect", f"{usage.elapsed:.1f} s")


if __name__ == "__main__":
    main(__doc__, {"idle": measure_idle, "renewal": measure_renewal})
