"""What a source reports about its server."""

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
