#!/usr/bin/env python3
"""Measures how a node scales with its stored on-demand certificates.

Each case is a number of names. The script writes a record for each name, with its own P-256 key
and a chain of two certificates, and starts a node. Two nodes with empty disks then join in turn.
No renewal or check is due, so the nodes need no CA. The idle figures are those of the node that
uses the most.

The script needs Linux, Python 3.11 and the Debian package python3-cryptography.
"""

import base64
import datetime
import functools
import json
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from harness.bench import Bench, Row, main, output, rules
from harness.node import Node, free_port

COUNTS = (1, 2500, 5000, 10000)
# A node examines all names every 10 s.
SETTLE_SECONDS, IDLE_SECONDS = 12, 20
DAY = datetime.timedelta(days=1)
ROOT_NAME = "root.test"


def measure(count: int, bench: Bench) -> Iterator[Row]:
    names = [f"n{number}.shop.test" for number in range(count)]
    ports, closed_port = [free_port() for _ in range(3)], free_port()
    tls = (
        f'tls: {{ acme: {{ domains: [app.test], directory: "https://127.0.0.1:{closed_port}/", '
        f'on_demand: {{ ask: "http://127.0.0.1:{closed_port}/" }} }} }}'
    )
    configs = [f"state_dir: state{i}\n{rules(ports[i], closed_port, tls)}" for i in range(3)]
    trust = write_records(create_account_file(bench, configs[0]), names)
    output(bench.binary, "keys", "generate", "--file", bench.directory / "keys")
    peers = [f"127.0.0.1:{free_port()}" for _ in configs]
    nodes: list[Node] = []
    for index, step in enumerate(["startup", "second node catches up", "third node catches up"]):
        start = time.monotonic()
        node = bench.start_node(
            f"n{index}",
            f'cluster: {{ node_name: n{index}, bind_addr: "{peers[index]}", '
            f"peers: {json.dumps(peers[:index])}, keys_file: keys }}\n{configs[index]}",
        )
        node.wait_until(lambda: node.metric("tidegate_acme_on_demand_names") == count)
        with socket.create_connection(("127.0.0.1", ports[index])) as connection:
            trust.wrap_socket(connection, server_hostname=names[-1]).close()
        result = f"{time.monotonic() - start:.2f} s"
        if index > 0:
            wait_for_files(node, bench.directory / f"state{index}", names)
            result += f" (on disk after {time.monotonic() - start:.1f} s)"
        yield Row(f"{count:,} names: {step}", result, "Linear")
        nodes.append(node)
    time.sleep(SETTLE_SECONDS)
    before = [node.cpu_seconds() for node in nodes]
    time.sleep(IDLE_SECONDS)
    cpu = max(node.cpu_seconds() - start for node, start in zip(nodes, before, strict=True))
    yield Row(f"{count:,} names: idle CPU", f"{cpu / IDLE_SECONDS:.2%}", "Below 2%")
    memory = max(node.megabytes("RssAnon") for node in nodes)
    yield Row(f"{count:,} names: anonymous memory", f"{memory:.0f} MB", "Linear")


def wait_for_files(node: Node, state: Path, names: list[str]) -> None:
    node.wait_until(lambda: any(state.glob("acme/*/certificates")))
    directory = next(state.glob("acme/*/certificates"))
    for name in names:
        node.wait_until((directory / f"{name}.json").exists)


def create_account_file(bench: Bench, config: str) -> Path:
    """Lets a node create the CA's directory, whose name contains a hash."""
    node, pattern = bench.start_node("setup", config), "state0/acme/*/account.json"
    node.wait_until(lambda: any(bench.directory.glob(pattern)))
    node.process.terminate()
    node.process.wait()
    return next(bench.directory.glob(pattern))


def write_records(account_file: Path, names: list[str]) -> ssl.SSLContext:
    """Stores an account and the certificates. Returns a client context that trusts them."""
    root_key, now_ms = ec.generate_private_key(ec.SECP256R1()), int(time.time() * 1000)
    root = sign(ROOT_NAME, root_key, root_key)
    directory = json.loads(account_file.read_text())["record"]["key"]["directory"]

    def write(file: Path, name: str | None, **fields: object) -> None:
        version = {"generation": now_ms, "updated_ms": now_ms, "writer": 1}
        record = {"key": {"directory": directory, "name": name}, **version, **fields}
        file.parent.mkdir(exist_ok=True)
        file.write_text(json.dumps({"version": 1, "record": record}))

    account = {"url": f"{directory}account", "key": encode(root_key)}
    write(account_file, None, registration={"account": account, "created_ms": now_ms})
    for name in ["app.test", *names]:
        key = ec.generate_private_key(ec.SECP256R1())
        issued = {"chain": sign(name, key, root_key) + root, "key": encode(key)}
        write(
            account_file.parent / "certificates" / f"{name}.json",
            name,
            certificate={"issued": issued, "ordered_by": "n0"},
            renewal={"check_at_ms": now_ms + 3_600_000},
            on_demand=None if name == "app.test" else {"used_ms": now_ms},
        )
    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.load_verify_locations(cadata=root)
    return trust


def sign(name: str, key: ec.EllipticCurvePrivateKey, root_key: ec.EllipticCurvePrivateKey) -> str:
    now = datetime.datetime.now(datetime.timezone.utc)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
        .issuer_name(x509.Name.from_rfc4514_string(f"CN={ROOT_NAME}"))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - DAY)
        .not_valid_after(now + 89 * DAY)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(x509.BasicConstraints(name == ROOT_NAME, None), critical=True)
        .sign(root_key, hashes.SHA256())
    )
    return certificate.public_bytes(Encoding.PEM).decode()


def encode(key: ec.EllipticCurvePrivateKey) -> str:
    der = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return base64.b64encode(der).decode()


if __name__ == "__main__":
    main(__doc__, {str(count): functools.partial(measure, count) for count in COUNTS})
