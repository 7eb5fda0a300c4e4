"""A distant server, a frozen server and a frozen node. These tests wait for timeouts of minutes."""

import os
import signal
import socket
import threading
import time
from contextlib import suppress

from harness.ports import HOST

from .following import Following

COPIES = "SELECT wait_event FROM pg_stat_activity WHERE query LIKE 'FETCH%'"


def carry(source, target, bytes_a_second):
    with source, suppress(OSError):
        while data := source.recv(4096):
            target.sendall(data)
            time.sleep(len(data) / bytes_a_second)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class SlowLinks(Following):
    def slow_url(self, bytes_a_second):
        """The URL of a proxy on which each connection has this speed."""
        listener = self.enterContext(socket.create_server((HOST, 0)))
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)

        def serve():
            with suppress(OSError):
                while True:
                    near, _ = listener.accept()
                    far = socket.create_connection((HOST, self.postgres.port))
                    for ends in [(near, far), (far, near)]:
                        threading.Thread(target=carry, args=(*ends, bytes_a_second), daemon=True).start()

        threading.Thread(target=serve, daemon=True).start()
        return self.postgres.url.replace(f":{self.postgres.port}/", f":{listener.getsockname()[1]}/")

    def test_a_row_may_travel_for_over_a_minute_in_the_copy_and_in_the_stream(self):
        self.fill(2, 3_000_000)
        self.start(self.slow_url(40_000))
        self.assert_equal_soon()
        self.sql("INSERT INTO pgbench_accounts VALUES (3, 1, 0, repeat('y', 3000000))")
        self.assert_equal_soon()
        self.assertIsNone(self.cluster.feed("accounts")["last_error"])

    def fill(self, count, width):
        self.sql(f"""INSERT INTO pgbench_accounts
            SELECT n, 1, 0, repeat('x', {width}) FROM generate_series(2, {count}) n""")

    def test_a_stream_that_falls_silent_is_given_up(self):
        self.follow()
        sender = int(self.sql("SELECT pid FROM pg_stat_replication"))
        os.kill(sender, signal.SIGSTOP)
        try:
            self.insert(3)
            self.failure(f"process {sender} still uses the slot")
        finally:
            os.kill(sender, signal.SIGCONT)
        self.assert_equal_soon()

    def test_a_sender_that_needs_over_a_minute_for_a_rewrite_is_not_given_up(self):
        self.sql("CREATE TABLE other AS SELECT generate_series(1, 300000) n")
        self.follow()
        sender = int(self.sql("SELECT pid FROM pg_stat_replication"))
        is_busy = (
            f"SELECT wait_event_type IS DISTINCT FROM 'Client' FROM pg_stat_activity WHERE pid = {sender}"
        )

        # A sender that is frozen within a small rewrite is as silent as one that works on a huge one.
        def freeze_at_work():
            os.kill(sender, signal.SIGCONT)
            self.sql("ALTER TABLE other ALTER n TYPE int USING n + 1")
            os.kill(sender, signal.SIGSTOP)
            return self.sql(is_busy) == "t"

        def transactions():
            self.assertEqual(self.cluster.feed("accounts")["state"], "running")
            return int(self.sql("SELECT txid_snapshot_xmax(txid_current_snapshot())"))

        try:
            self.cluster.until("the sender is frozen at work", freeze_at_work)
            before = transactions()
            self.cluster.until("the source has written nine markers", lambda: transactions() >= before + 9)
        finally:
            os.kill(sender, signal.SIGCONT)
        self.insert(3)
        self.assert_equal_soon()
        self.assertEqual(self.sql("SELECT pid FROM pg_stat_replication"), str(sender))

    def test_a_node_that_freezes_within_the_copy_loses_its_lock(self):
        self.fill(1900, 200_000)
        self.start()
        self.cluster.until("the server waits for the node", lambda: self.sql(COPIES) == "ClientWrite")
        self.cluster.processes[1].send_signal(signal.SIGSTOP)
        self.sql("SET lock_timeout = '5min'; ALTER TABLE pgbench_accounts ADD note text")
        self.assertEqual(self.sql("SELECT count(note) FROM pgbench_accounts"), "0")
