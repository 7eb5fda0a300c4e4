"""Asks the places in which a node shows its troubles."""

import json
import re
import ssl
from collections.abc import Iterator
from typing import Any

from harness import http
from harness.cluster import Cluster
from harness.processes import attempt, run

OPERATOR = "operator-prometheus"
CLIENT = "client-app"


def tls(cluster: Cluster, path: str) -> ssl.SSLContext | None:
    """With TLS, only an operator may read the metrics, and only a client may use the service."""
    folder, owner = cluster.folder / "certs", OPERATOR if path == "/metrics" else CLIENT
    if not folder.exists():
        return None
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.load_cert_chain(folder / f"{owner}.pem", folder / f"{owner}.key")
    return context


def send(cluster: Cluster, node: int, path: str, body: str | None = None) -> http.Reply:
    return cluster.send(node, path, body, tls=tls(cluster, path), seconds=10)


def serves_grpc(cluster: Cluster, node: int, service: str = "") -> bool:
    """Asks with gRPC's health check. The last byte of the reply is the status."""
    request = cluster.folder / "request"
    request.write_bytes(bytes([0, 0, 0, 0, len(service) + 2, 10, len(service)]) + service.encode())
    flags = ["--silent", "--noproxy", "*", "--http2-prior-knowledge", "-H", "content-type: application/grpc"]
    scheme, certificates = "http", cluster.folder / "certs"
    if certificates.exists():
        scheme = "https"
        flags += ["--cacert", f"{certificates}/ca.pem"]
        flags += ["--cert", f"{certificates}/{OPERATOR}.pem", "--key", f"{certificates}/{OPERATOR}.key"]
    url = f"{scheme}://{cluster.raft[node]}/grpc.health.v1.Health/Check"
    reply = run("curl", *flags, "--data-binary", f"@{request}", url)
    return {1: True, 2: False}[ord(reply[-1])]


def kinds_in_metrics(cluster: Cluster, node: int) -> dict[str, bool]:
    """Each kind of trouble, and whether the node has it."""
    text = send(cluster, node, "/metrics").text()
    found = re.findall(r'^lovebird_trouble\{.*kind="(\w+)".*\} (\d)', text, re.MULTILINE)
    return {kind: value == "1" for kind, value in found}


def tool_json(cluster: Cluster, *arguments: str) -> Any:
    """The tool's answer. It prints one even if it fails because there is no leader."""
    done = attempt(*cluster.tool_command(*arguments, "--json", "--patience=2", nodes=cluster.nodes))
    answers = [json.loads(line) for line in done.stdout.splitlines()]
    assert answers, done
    return answers[0]


def notices(cluster: Cluster, node: int) -> Iterator[Any]:
    """The comments about quorums in a stream of events. A comment that only keeps it alive yields None."""
    with http.stream(cluster.http[node], "/events", tls=tls(cluster, "/events")) as response:
        for line in response:
            if line.startswith(b":"):
                yield json.loads(line[1:]) if line[1:].strip() else None
