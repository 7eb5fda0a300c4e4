"""Many callers that connect at the same moment."""

import signal
import socket
import unittest

from harness.ports import HOST, port_of

from .cluster import LogServers


class Connections(unittest.TestCase):
    def test_each_port_queues_hundreds_of_connections(self):
        cluster = self.enterContext(LogServers(size=1)).start().ready()
        node = cluster.processes[1]
        node.send_signal(signal.SIGSTOP)
        self.addCleanup(node.send_signal, signal.SIGCONT)
        # A stopped node accepts none, so a connection that does not fit into the queue times out.
        for address in (cluster.http[1], cluster.kafka[1], cluster.raft[1]):
            for _ in range(250):
                self.enterContext(socket.create_connection((HOST, port_of(address)), timeout=5))
