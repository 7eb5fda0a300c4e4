"""A primary and its standby, under one URL."""

import signal
import socket

from harness.cluster import Cluster
from harness.ports import HOST
from harness.postgres import Postgres

from .following import Following

SYNCHRONIZED = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary"


def url_of(*ports):
    return f"postgres://test@{','.join(f'{HOST}:{port}' for port in ports)}/postgres"


class Switchovers(Following):
    def add_standby(self):
        self.standby = self.enterContext(Postgres("hot_standby_feedback=on", standby_of=self.postgres))
        self.url = url_of(self.standby.port, self.postgres.port)

    def follow_beside_a_standby(self):
        if self.postgres.version < 17:
            self.skipTest("needs PostgreSQL 17")
        self.add_standby()
        self.follow(self.url)

    def synchronize(self):
        self.standby.configure("sync_replication_slots=on")
        self.standby.sql("SELECT pg_reload_conf()")

        # The standby keeps a slot only once that has passed the standby's own oldest WAL and rows.
        def is_synchronized():
            self.sql("UPDATE pgbench_accounts SET abalance = abalance + 1")
            self.sql("SELECT pg_log_standby_snapshot()")
            return self.standby.sql(SYNCHRONIZED) == "1"

        self.cluster.until("the standby has the slot", is_synchronized)

    def wait_for_standbys(self, slots):
        self.postgres.configure(f"synchronized_standby_slots='{slots}'")
        self.sql("SELECT pg_reload_conf()")

    def promote(self):
        self.standby.sql("SELECT pg_promote()")
        self.postgres = self.standby
        self.sql = self.standby.sql

    def assert_goes_on_after(self, how):
        self.wait_for_standbys("standby")
        self.synchronize()
        self.insert(3)
        self.postgres.stop(how)
        self.promote()
        self.insert(4)
        self.assert_equal_soon()

    def test_a_switchover(self):
        self.follow_beside_a_standby()
        self.assert_goes_on_after(signal.SIGINT)

    def test_a_crash_of_the_primary_with_a_slot_that_was_created_without_failover(self):
        self.follow_beside_a_standby()
        self.cluster.kill(1)
        unused = "SELECT slot_name FROM pg_replication_slots WHERE failover AND NOT active"
        slot = self.cluster.until("the slot is free", lambda: self.sql(unused))
        psql = f"{self.postgres.programs}/psql '{self.postgres.url}?replication=database'"
        self.postgres.shell(f"{psql} -c 'ALTER_REPLICATION_SLOT {slot} (FAILOVER false)'")
        self.cluster.start(1)
        self.assert_goes_on_after(signal.SIGQUIT)

    def test_a_standby_that_lacks_a_change_and_has_written_past_it(self):
        self.follow_beside_a_standby()
        self.synchronize()
        self.standby.stop(signal.SIGINT)
        self.insert(3)
        self.assert_equal_soon()
        self.postgres.stop(signal.SIGINT)
        self.cluster.kill(1)
        self.standby.start()
        self.promote()
        self.sql("CREATE TABLE other AS SELECT generate_series(1, 50000)")
        self.insert(4)
        self.cluster.start(1)
        self.assert_lost_until_reset("no longer has changes that the source has read", [1, 2, 3])

    def test_a_standby_that_holds_back_the_stream_is_named(self):
        self.follow_beside_a_standby()
        self.wait_for_standbys("standby")
        self.standby.stop()
        self.insert(3)
        self.failure("the standby with the slot standby")
        self.wait_for_standbys("")
        self.assert_equal_soon()

    def test_a_standby_without_the_slot(self):
        self.add_standby()
        self.follow(f"{self.url}?target_session_attrs=primary")
        self.postgres.stop(signal.SIGINT)
        self.failure(f"{self.standby.port}: this server is a standby")
        self.failure(f"{self.postgres.port}: Connection refused")
        self.promote()
        self.assert_lost_until_reset("has not synchronized it", [1, 2])

    def test_a_silent_host_does_not_hide_the_primary(self):
        silent = self.enterContext(socket.create_server((HOST, 0)))
        self.follow(f"{url_of(silent.getsockname()[1], self.postgres.port)}?connect_timeout=2")

    def test_the_sink_refuses_a_standby_even_as_its_only_host(self):
        self.add_standby()
        wallet = Cluster("reported_wallet", "--in-memory", f"--sink={self.standby.url}", size=1)
        self.enterContext(wallet).start().ready()
        wallet.feed("report", lambda row: "this server is a standby" in str(row))

    def test_the_sink_follows_the_primary(self):
        self.add_standby()
        wallet = Cluster("reported_wallet", "--in-memory", f"--sink={self.url}", size=1)
        self.sql("CREATE TABLE payments (cents bigint)")
        self.enterContext(wallet).start().ready()
        wallet.write('{"Deposit":{"account":"ada","cents":100}}', "/commands")

        def pay(total):
            wallet.write('{"Pay":{"payment":{"from":"ada","to":"ada","cents":1},"delay_ms":0}}', "/commands")
            wallet.until("the payment is reported", lambda: len(self.postgres.rows("payments")) == total)

        pay(total=1)
        self.postgres.stop(signal.SIGINT)
        self.promote()
        pay(total=2)
