"""A token issuer."""

import base64
import contextlib
import json
import subprocess
import threading
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from .bench import output

USER, KEY_ID = "alice", "first"


class Api(ThreadingHTTPServer):
    """Signs tokens, and serves its key at `/jwks`."""

    request_queue_size = 128

    def __init__(self, directory: Path, handler: "type[Handler]") -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.private_key = directory / "private.pem"
        output("openssl", "genrsa", "-out", self.private_key, "2048")
        modulus = output("openssl", "rsa", "-in", self.private_key, "-noout", "-modulus")
        self.modulus = encode(bytes.fromhex(modulus.removeprefix("Modulus=")))

    def sign_claims(self, claims: Mapping[str, object]) -> str:
        header = {"alg": "RS256", "typ": "JWT", "kid": KEY_ID}
        message = ".".join(encode(json.dumps(part).encode()) for part in [header, claims])
        command = ["openssl", "dgst", "-sha256", "-sign", str(self.private_key)]
        return f"{message}.{encode(subprocess.check_output(command, input=message.encode()))}"


class Handler(BaseHTTPRequestHandler):
    server: Api
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        key = {"kty": "RSA", "alg": "RS256", "kid": KEY_ID, "n": self.server.modulus, "e": "AQAB"}
        self.send_json(keys=[key])

    def send_json(self, **members: object) -> None:
        body = json.dumps(members).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextlib.contextmanager
def run_api(directory: Path, handler: type[Handler]) -> Iterator[Api]:
    with Api(directory, handler) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        try:
            yield api
        finally:
            api.shutdown()


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
