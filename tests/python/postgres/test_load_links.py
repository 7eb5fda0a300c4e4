"""No timeout ends a batch that a slow link still carries. But a frozen node loses the lock of its cursor."""

import signal
import socket
import socketserver
import threading
import time
from contextlib import suppress

from harness.ports import HOST

from .loading import Loading

BYTES_A_SECOND = 100_000

# Its characters have several lengths, so a piece can end within one.
LARGE = "ä€" * 25_000 + "x" * 700_000


class SlowLink(socketserver.ThreadingTCPServer):
    """Slows down the way to the server of each connection."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__((HOST, 0), socketserver.BaseRequestHandler)
        self.port = port
        self.carried = 0
        self.is_frozen = False
        self.url = f"postgres://test@{HOST}:{self.server_address[1]}/postgres"

    def finish_request(self, request, _):
        with suppress(OSError), socket.create_connection((HOST, self.port)) as far:
            threading.Thread(target=self.carry_back, args=(far, request), daemon=True).start()
            while data := request.recv(8192):
                if not self.is_frozen:
                    far.sendall(data)
                    self.carried += len(data)
                time.sleep(len(data) / BYTES_A_SECOND)
            far.shutdown(socket.SHUT_RDWR)

    def carry_back(self, far, near):
        with suppress(OSError):
            while data := far.recv(65536):
                near.sendall(data)
            near.shutdown(socket.SHUT_RDWR)


class Links(Loading):
    def setUp(self):
        super().setUp()
        self.link = self.enterContext(SlowLink(self.postgres.port))
        threading.Thread(target=self.link.serve_forever, daemon=True).start()
        self.addCleanup(self.link.shutdown)

    def assert_no_attempt_has_failed(self):
        self.assertNotRegex(self.postgres.log.read_text(), "due to .*timeout")
        self.assertEqual({row["last_error"] for row in self.cluster.tool("feeds")["feeds"]}, {None})

    def test_a_large_row_outlasts_the_timeouts_of_the_server_and_of_the_feed(self):
        if self.postgres.version >= 17:
            self.sql("ALTER ROLE test SET transaction_timeout = '4s'")
        self.start("--sales-timeout=4", url=self.link.url)
        self.sell(1, customer=LARGE)
        self.put("", customer=LARGE[:40_000], cents=None)
        self.shows("sales", "cents", "customer", {1: LARGE})
        self.shows("mirror", "_key", "customer", {"": LARGE[:40_000]})
        self.assert_no_attempt_has_failed()

    def test_so_do_many_small_rows(self):
        self.start("--extremes=report", url=self.link.url)
        self.sql("CREATE SCHEMA report")
        self.cluster.until("the rows are there", lambda: len(self.rows("report.report")) == 2500)
        self.assertNotRegex(self.postgres.log.read_text(), "due to .*timeout")

    def test_so_does_a_large_statement_of_the_plain_sink(self):
        self.start("--customers", url=self.link.url)
        self.sell(1, customer=LARGE)
        self.shows("customers", "customer", "none", {LARGE: None})
        self.assert_no_attempt_has_failed()

    def test_a_node_that_freezes_within_a_large_row_loses_its_lock(self):
        self.start(url=self.link.url)
        self.sell(1, customer=LARGE)
        self.cluster.until("a part has arrived", lambda: self.link.carried > 200_000)
        self.link.is_frozen = True
        self.cluster.processes[1].send_signal(signal.SIGSTOP)
        self.sql("BEGIN; SET LOCAL lock_timeout = '10s'; LOCK lovebird_cursors; COMMIT")
        self.assertIn("idle-in-transaction timeout", self.postgres.log.read_text())
