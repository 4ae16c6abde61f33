"""Scenarios that need one node and no traffic."""

import json
import os
import re
import signal

from fixtures import Fixtures
from node import ADMIN_PORT, TOKEN, CommandError, Node
from releases import Release
from sandbox import GATEWAY

RULES = f'rules: [{{ name: tcp, listen: "0.0.0.0:7000", backends: ["{GATEWAY}:8081"] }}]\n'


def capture_keys(release: Release, fixtures: Fixtures) -> None:
    """A key file after a manual rotation, and the first step of the next one."""
    node = Node(release, 1)
    for step in ["generate", "install", "use 2", "install", "remove 1"]:
        node.cli(f"keys {step}")
    fingerprints = re.findall(r"\b[0-9a-f]{8}\b", node.cli("keys list"))
    fixtures.save("keys", node.directory, {"fingerprints": fingerprints})


def capture_keyless(release: Release, fixtures: Fixtures) -> None:
    """The stored configurations of a cluster without gossip keys."""
    if not release.since("0.2.0-ab06381"):
        return
    node = Node(release, 1)
    os.environ["FIXTURE_LABEL"] = "plaintext"
    node.configure(_cluster(node, 'label: "${FIXTURE_LABEL}"'))
    node.start(last_good=True)
    node.wait_for_text("last-good/last-good.json", "plaintext")
    if release.since("0.6.0"):
        node.admin("backup last-good/backup.tar.gz")
    node.stop()
    fixtures.save("keyless", node.directory / "last-good", {})


def capture_moved(release: Release, fixtures: Fixtures) -> None:
    """A host that has moved to another cluster, and has archived its state with a ban."""
    if not release.since("0.3.0"):
        return
    node = Node(release, 1)
    node.cli("keys generate")
    for label, client in [("first", "203.0.113.1"), ("second", "203.0.113.2")]:
        node.configure(_cluster(node, f"keys_file: cluster.keys, label: {label}"))
        node.start()
        node.wait_ready()
        node.wait_for_text("state/pools.json", "tcp")
        node.admin(f"ban {client}")
        node.wait_for_text("state/cluster.json", label)
        node.stop()
    fixtures.save("moved", node.directory, {})


def capture_recent(release: Release, fixtures: Fixtures) -> None:
    """A node with many bans that has crashed before it rewrote `state.json`."""
    if not release.since("0.6.0"):
        return
    node = Node(release, 1)
    node.cli("keys generate")
    node.configure(_cluster(node, "keys_file: cluster.keys"))
    node.start()
    node.wait_ready()
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    for count in range(1, 1000):
        client = f"198.18.{count // 256}.{count % 256}"
        node.request(ADMIN_PORT, "/api/v1/bans", headers, json.dumps({"client": client}))
        node.process.send_signal(signal.SIGSTOP)
        os.waitpid(node.process.pid, os.WUNTRACED)
        if client in node.read("state/state.json.recent") and not node.read("state/state.json.new"):
            fixtures.save("recent", node.directory, {"bans": count}, ["state/state.json*"])
            return
        node.process.send_signal(signal.SIGCONT)
    raise CommandError("the node has not written state.json.recent")


def _cluster(node: Node, settings: str) -> str:
    common = f'node_name: {node.name}, bind_addr: "{node.address}:9090", state_dir: state'
    return f"cluster: {{ enabled: true, {common}, {settings} }}\n{RULES}"
