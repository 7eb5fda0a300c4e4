"""Free ports on loopback."""

import socket
from contextlib import ExitStack

HOST = "127.0.0.1"


class Ports(ExitStack):
    """Holds ports until it is closed, so that a server can stop and return to its address.

    Linux gives a port that is bound to nobody else. But a server can listen on it, if the holder does not.
    """

    def reserve(self) -> str:
        """Returns a free address, as `host:port`."""
        return self.reserve_consecutive(1)[0]

    def reserve_consecutive(self, count: int) -> list[str]:
        """Returns addresses with consecutive ports, as the launcher of a local cluster needs them."""
        ports: list[int] = []
        while len(ports) < count:
            holder = self.enter_context(socket.socket())
            try:
                holder.bind((HOST, ports[-1] + 1 if ports else 0))
            except (OSError, OverflowError):
                if not ports:
                    raise
                ports = []
                continue
            # With this option set before `bind`, the socket could share the port of another holder.
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            ports.append(holder.getsockname()[1])
        return [f"{HOST}:{port}" for port in ports]


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])
