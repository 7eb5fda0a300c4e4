"""What a source reports about its server."""

from .cluster import ACCOUNTS
from .following import Following


class Servers(Following):
    def test_a_paused_source_shows_the_wal_that_its_slot_keeps(self):
        self.follow()
        self.cluster.tool("feeds", "pause", "accounts")
        self.cluster.until("the stream has ended", lambda: not self.sql("SELECT 1 FROM pg_stat_replication"))
        self.sql("SELECT pg_logical_emit_message(true, 'other', repeat('x', 5000000))")
        row = self.cluster.feed("accounts", lambda row: row["held_bytes"] > 5_000_000)
        kept = self.sql("SELECT pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots")
        self.assertLessEqual(row["held_bytes"], int(kept))

    def test_a_server_with_the_role_of_a_managed_service_gets_that_services_advice(self):
        self.sql("CREATE ROLE plain LOGIN; GRANT SELECT ON pgbench_accounts TO plain")
        self.postgres.configure("wal_level=replica")
        self.restart_postgres()
        self.start(self.postgres.url.replace("test@", "plain@"))
        for role, advice in [
            ("azure_pg_admin", "the server parameter wal_level"),
            ("cloudsqlsuperuser", "cloudsql.logical_decoding"),
            ("rds_replication", "rds.logical_replication"),
        ]:
            self.sql(f"CREATE ROLE {role}")
            self.failure(advice)
        self.postgres.configure("wal_level=logical")
        self.restart_postgres()
        self.assertEqual(self.remedy("failing", "for replication"), 'GRANT rds_replication TO "plain"')

    def test_a_slot_that_was_idle_for_too_long(self):
        if self.postgres.version < 18:
            self.skipTest("needs PostgreSQL 18")
        self.follow()
        self.cluster.kill(1)
        self.postgres.configure("idle_replication_slot_timeout=1s")
        self.sql("SELECT pg_reload_conf()")
        reason = "CHECKPOINT; SELECT invalidation_reason FROM pg_replication_slots"
        self.cluster.until("the slot is invalid", lambda: self.sql(reason))
        self.cluster.start(1)
        self.assert_lost_until_reset("idle_replication_slot_timeout", [1, 2])

    def test_a_restart_and_the_loss_of_only_the_connection_for_sql(self):
        self.follow()
        self.restart_postgres()
        self.insert(3)
        self.assert_equal_soon()
        sender = "SELECT pid FROM pg_stat_replication"
        first = self.sql(sender)
        self.sql("""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()""")
        self.cluster.until("the source has connected again", lambda: self.sql(sender) not in ("", first))
        self.insert(4)
        self.assert_equal_soon()

    def test_the_timeouts_of_a_database_end_neither_a_copy_nor_a_large_transaction(self):
        if self.postgres.version < 17:
            self.skipTest("needs PostgreSQL 17")
        self.sql("""INSERT INTO pgbench_accounts SELECT generate_series(1000, 31000);
            ALTER DATABASE postgres SET transaction_timeout = '500ms';
            ALTER DATABASE postgres SET idle_session_timeout = '2s'""")
        self.start()
        self.cluster.until("the copy has ended", lambda: self.cluster.find("/tables/accounts/rows/31000"))
        self.sql("""SET transaction_timeout = 0;
            INSERT INTO pgbench_accounts SELECT n, 1, 0, repeat('x', 1000) FROM generate_series(40000, 80000) n""")

        def has_arrived():
            self.assertNotRegex(self.postgres.log.read_text(), "due to .* timeout")
            return self.cluster.find("/tables/accounts/rows/80000")

        self.cluster.until("the transaction has arrived", has_arrived)

    def test_a_text_that_is_not_utf_8_is_named_unless_nobody_reads_it(self):
        self.sql("CREATE DATABASE raw ENCODING SQL_ASCII TEMPLATE template0")
        self.postgres.url = self.postgres.url.removesuffix("postgres") + "raw"
        self.sql(f"""{ACCOUNTS}; ALTER TABLE pgbench_accounts ADD note text DEFAULT chr(255);
            INSERT INTO pgbench_accounts VALUES (1, 1, 0, 'é'), (7, 1, 0, 'caf' || chr(233))""")
        self.start()
        self.failure(
            "(7) of the table public.pgbench_accounts has a text that is not UTF-8 in the column filler"
        )
        self.sql("UPDATE pgbench_accounts SET filler = 'café' WHERE aid = 7")
        self.assert_equal_soon()
        self.insert(2)
        self.assert_equal_soon()
        self.sql("UPDATE pgbench_accounts SET filler = chr(233) WHERE aid = 2")
        self.failure("(2) of the table public.pgbench_accounts has a text that is not UTF-8")
