"""Nodes that reach each other through proxies on loopback, so that a test can cut or narrow their links."""

import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

from harness.cluster import Cluster
from harness.ports import HOST, port_of

PIECE_BYTES = 4096


class LinkedCluster(Cluster):
    """The tool reaches each node, whatever its links are like."""

    def __init__(self, program: str, *flags: str, size: int = 3) -> None:
        super().__init__(program, *flags, size=size)
        # No other node reaches these nodes, and they reach no other.
        self.cut_off: set[int] = set()
        # The bytes a second that each connection from another node carries to a node.
        self.rates: dict[int, int] = {}
        self.proxies = self.reserve_addresses()
        for node, address in self.proxies.items():
            server = self.enter_context(socket.create_server((HOST, port_of(address))))
            self.callback(server.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=self.accept, args=(server, node), daemon=True).start()

    def node_flags(self, node: int) -> list[str]:
        own = [flag for flag in super().node_flags(node) if not flag.startswith("--peer=")]
        return [*own, *(f"--peer={peer}={self.proxies[peer]}" for peer in self.nodes)]

    def accept(self, server: socket.socket, target: int) -> None:
        with suppress(OSError):
            while True:
                caller, (_, port) = server.accept()
                threading.Thread(target=self.connect, args=(caller, port, target), daemon=True).start()

    def owner(self, port: int) -> int | None:
        """The node whose socket has this local port."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for node, process in list(self.processes.items()):
            for file in process.proc("fd").glob("*"):
                with suppress(OSError):
                    if str(file.readlink()) in sockets:
                        return node
        return None

    def connect(self, caller: socket.socket, port: int, target: int) -> None:
        with (
            caller,
            suppress(OSError),
            socket.create_connection((HOST, port_of(self.raft[target]))) as callee,
        ):
            source = self.owner(port)
            ends = set() if source is None else {source, target}
            back = threading.Thread(target=self.carry, args=(callee, caller, ends, source), daemon=True)
            back.start()
            self.carry(caller, callee, ends, None if source is None else target)
            back.join()

    def carry(self, source: socket.socket, sink: socket.socket, ends: set[int], to: int | None) -> None:
        """Passes bytes on in one direction, until either side closes or the link is cut."""
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (piece := source.recv(PIECE_BYTES)) and not ends & self.cut_off:
                sink.sendall(piece)
                if to is not None and (rate := self.rates.get(to)):
                    time.sleep(len(piece) / rate)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
