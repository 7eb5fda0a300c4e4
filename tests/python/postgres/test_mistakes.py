"""Each mistake stops the source with its remedy. The tests follow that remedy to the letter."""

from harness.ports import HOST, port_of
from harness.postgres import SERVER_USER
from harness.processes import Process

from .cluster import ACCOUNTS
from .following import Following

OTHER_WRITES = "CREATE TABLE other AS SELECT generate_series(1, 50000)"


class Mistakes(Following):
    def test_an_unprepared_server_with_a_plain_role(self):
        self.sql("ALTER SYSTEM SET wal_level = replica")
        self.sql("""CREATE ROLE "Plain" LOGIN; ALTER TABLE pgbench_accounts
            DROP CONSTRAINT pgbench_accounts_pkey, REPLICA IDENTITY DEFAULT, ENABLE ROW LEVEL SECURITY""")
        self.restart_postgres()
        self.start(self.postgres.url.replace("test@", "Plain@"))
        self.sql(self.remedy("failing", "wal_level is replica"))
        self.restart_postgres()
        for words in [
            "cannot be read",
            "row security",
            "primary key",
            "whole rows",
            "for replication",
            "may not publish",
        ]:
            self.cluster.tool("feeds", "resume", "accounts")
            self.sql(self.remedy("failing", words).replace("…", "aid"))
        self.assert_equal_soon()
        self.cluster.tool("feeds", "remove", "accounts")
        self.cluster.feed("accounts", lambda row: row["state"] == "removed")

    def test_tls_and_each_kind_of_password(self):
        self.sql("""CREATE ROLE scram LOGIN SUPERUSER PASSWORD 'p w'; CREATE ROLE clear LOGIN SUPERUSER PASSWORD 'p w';
            SET password_encryption = md5; CREATE ROLE md5 LOGIN SUPERUSER PASSWORD 'p w'""")
        self.restart_postgres(r"""new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
            $new -subj /CN=ca -keyout ca.key -out ca.pem
            $new -CA ca.pem -CAkey ca.key -subj /CN=db -keyout data/server.key -out data/server.crt \
                -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
            echo ssl=on >>data/postgresql.conf
            printf 'host all test all trust\nhostssl all clear all password\nhostssl all all all md5\n' >data/pg_hba.conf""")
        for role in ["scram", "clear", "md5"]:
            url = self.postgres.url.replace("test@", f"{role}:p%20w@")
            self.follow(f"{url}?sslmode=verify-full&sslrootcert={self.postgres.folder}/ca.pem")
            self.cluster.tool("feeds", "remove", "accounts")
            self.cluster.feed("accounts", lambda row: row["state"] == "removed")
            self.sql("DELETE FROM pgbench_accounts WHERE aid = 2")

    def test_a_new_column_passes_and_a_row_that_does_not_fit_stops_the_source_before_it(self):
        self.follow()
        self.sql(
            "ALTER TABLE pgbench_accounts ADD note text; INSERT INTO pgbench_accounts VALUES (3, 1), (4, NULL), (5, 1)"
        )
        self.remedy(
            "failing",
            "row (4) of the table public.pgbench_accounts does not fit the program's type in the column bid",
        )
        self.assertEqual(self.keys(), [1, 2, 3])
        self.sql("UPDATE pgbench_accounts SET bid = 1")
        self.cluster.tool("feeds", "reset", "accounts", "--from=first")
        self.assert_equal_soon()

    def test_a_quiet_table_keeps_no_wal_and_a_removal_leaves_nothing(self):
        self.follow()
        self.sql(OTHER_WRITES)
        end = self.sql("SELECT pg_current_wal_lsn()")
        has_moved = f"CHECKPOINT; SELECT restart_lsn >= '{end}' FROM pg_replication_slots"
        self.cluster.until("the slot has moved on", lambda: self.sql(has_moved) == "t")
        self.cluster.tool("feeds", "remove", "accounts")
        self.cluster.feed("accounts", lambda row: row["state"] == "removed")
        self.assertEqual(
            self.sql("SELECT 1 FROM pg_replication_slots UNION SELECT 2 FROM pg_publication"), ""
        )
        self.assertEqual(self.keys(), [1, 2])

    def test_a_second_cluster_leaves_the_slot_of_the_first_alone(self):
        self.follow()
        first = self.cluster
        self.start()
        self.remedy("failing", "of another source or cluster")
        self.cluster.tool("feeds", "remove", "accounts")
        self.cluster.feed("accounts", lambda row: row["state"] == "removed")
        self.cluster = first
        self.insert(3)
        self.assert_equal_soon()

    def test_a_dropped_slot(self):
        self.follow()
        self.cluster.kill(1)
        self.restart_postgres()
        self.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        self.sql("DELETE FROM pgbench_accounts")
        self.cluster.start(1)
        self.assert_lost_until_reset("has no slot", [1, 2])

    def test_a_slot_that_has_lost_its_wal(self):
        self.follow()
        self.cluster.kill(1)
        self.sql("ALTER SYSTEM SET max_slot_wal_keep_size = '16MB'")
        self.restart_postgres()
        for aid in range(3, 7):
            self.insert(aid)
            self.sql("SELECT pg_switch_wal(); CHECKPOINT")
        self.cluster.start(1)
        self.assert_lost_until_reset("max_slot_wal_keep_size", [1, 2])

    def test_a_restored_server_whose_wal_has_grown_past_the_position(self):
        self.follow()
        self.restart_postgres("cp -a data backup")
        self.insert(3)
        self.assert_equal_soon()
        self.cluster.kill(1)
        self.restart_postgres("rm -r data; mv backup data")
        self.sql(OTHER_WRITES)
        self.insert(4)
        self.cluster.start(1)
        self.assert_lost_until_reset("after its restore", [1, 2, 3])

    def restore_cluster(self):
        backup = next(path for path in (self.cluster.folder / "backups").iterdir() if path.is_dir())
        self.cluster.restore(backup).start()

    def test_a_restored_cluster(self):
        self.follow()
        self.cluster.tool("export", f"--out={self.cluster.folder}/backups")
        self.insert(3)
        self.insert(4)
        self.assert_equal_soon()
        self.insert(5)
        self.assert_equal_soon()
        self.restore_cluster()
        self.assert_lost_until_reset("the cluster was restored", [1, 2])

    def test_a_removal_names_the_slot_that_a_restore_has_orphaned(self):
        self.follow()
        self.cluster.tool("export", f"--out={self.cluster.folder}/backups")
        streams = "SELECT slot_name FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid"
        first = self.sql(streams)
        self.cluster.tool("feeds", "reset", "accounts", "--from=first")
        self.cluster.until("the source follows a new slot", lambda: self.sql(streams) not in ("", first))
        self.restore_cluster()
        self.remedy("lost", "has no slot")
        self.cluster.tool("feeds", "remove", "accounts")
        self.sql(self.remedy("removing", "left from before a restore"))
        self.cluster.feed("accounts", lambda row: row["state"] == "removed")
        self.assertEqual(
            self.sql("SELECT 1 FROM pg_replication_slots UNION SELECT 2 FROM pg_publication"), ""
        )

    def test_a_running_source_names_a_second_slot(self):
        self.follow()
        self.sql("SELECT pg_create_logical_replication_slot('lovebird_accounts_0123abcd', 'pgoutput')")
        self.sql(self.remedy("failing", "lovebird_accounts_0123abcd"))
        self.insert(3)
        self.assert_equal_soon()

    def test_a_publication_that_is_dropped_before_the_slot_exists_is_created_again(self):
        self.sql("SELECT pg_create_physical_replication_slot('other' || n) FROM generate_series(1, 10) n")
        self.start()
        self.failure("max_replication_slots")
        self.cluster.kill(1)
        self.sql("DROP PUBLICATION lovebird_accounts; SELECT pg_drop_replication_slot('other1')")
        self.cluster.start(1)
        self.assert_equal_soon()
        self.insert(2)
        self.assert_equal_soon()

    def test_changes_that_the_stream_would_hide(self):
        self.follow()
        self.sql("""ALTER PUBLICATION lovebird_accounts SET (publish = 'insert');
            DELETE FROM pgbench_accounts WHERE aid = 1;
            ALTER PUBLICATION lovebird_accounts SET (publish = 'insert, update, delete, truncate')""")
        self.assert_lost_until_reset("was altered", [1, 2])
        self.sql(f"DROP TABLE pgbench_accounts; {ACCOUNTS}")
        self.assert_lost_until_reset("was replaced", [2, 99])
        self.sql("""ALTER TABLE pgbench_accounts REPLICA IDENTITY DEFAULT; UPDATE pgbench_accounts SET aid = 7;
            ALTER TABLE pgbench_accounts REPLICA IDENTITY FULL""")
        self.assert_lost_until_reset("no REPLICA IDENTITY FULL", [99])

    def test_a_time_without_the_primary_key(self):
        self.follow()
        self.sql("ALTER TABLE pgbench_accounts DROP CONSTRAINT pgbench_accounts_pkey, ADD PRIMARY KEY (aid)")
        self.assert_lost_until_reset("the primary key", [1, 2])

    def test_setups_that_would_lose_data_stop_a_running_source(self):
        self.follow()
        self.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")
        self.sql("SELECT pg_reload_conf()")
        self.failure("synchronous standby")
        self.cluster.until(
            "the stream has ended", lambda: self.sql("SELECT count(*) FROM pg_stat_replication") == "0"
        )
        self.sql("ALTER SYSTEM RESET synchronous_standby_names")
        self.sql("SELECT pg_reload_conf()")
        self.sql("CREATE TABLE child () INHERITS (pgbench_accounts)")
        self.failure("has child tables")
        self.sql("DROP TABLE child; INSERT INTO pgbench_accounts VALUES (3, 1, 0, repeat('x', 5000000))")
        self.failure("cannot take the row 3")

    def test_a_reset_keeps_the_rows_and_its_place_in_line_while_a_transaction_is_open(self):
        self.sql("ALTER SYSTEM SET max_prepared_transactions = 1")
        self.restart_postgres()
        self.follow()
        self.sql("BEGIN; DELETE FROM pgbench_accounts WHERE aid = 1; PREPARE TRANSACTION 'open'")
        self.cluster.tool("feeds", "reset", "accounts", "--from=first")
        self.failure("pg_prepared_xacts")
        self.assertEqual(self.keys(), [1, 2])
        self.assertEqual(self.sql("SELECT active FROM pg_replication_slots"), "t")
        self.sql("COMMIT PREPARED 'open'")
        self.assert_equal_soon()

    def test_of_two_clusters_that_wait_for_the_publication_one_gets_the_slot(self):
        self.sql("CREATE ROLE plain LOGIN REPLICATION; GRANT SELECT ON pgbench_accounts TO plain")
        url = self.postgres.url.replace("test@", "plain@")
        self.start(url)
        create = self.remedy("failing", "may not publish")
        slower = self.cluster
        slower.kill(1)
        self.sql(create)
        self.follow(url)
        self.cluster.kill(1)
        self.cluster = slower
        slower.start(1)
        self.failure("of another source or cluster")
        slower.tool("feeds", "remove", "accounts")
        slower.feed("accounts", lambda row: row["state"] == "removed")
        self.assertEqual(self.sql("SELECT count(*) FROM pg_replication_slots"), "1")

    def test_a_cluster_that_stops_before_it_has_a_slot_neither_takes_nor_drops_that_of_another(self):
        self.sql("ALTER SYSTEM SET max_prepared_transactions = 1")
        self.restart_postgres()
        self.sql("BEGIN; CREATE TABLE other (); PREPARE TRANSACTION 'open'")
        self.start()
        self.failure("pg_prepared_xacts")
        slower = self.cluster
        slower.kill(1)
        self.restart_postgres()
        self.sql("COMMIT PREPARED 'open'")
        self.follow()
        self.cluster.kill(1)
        slower.start(1)
        slower.feed("accounts", lambda row: "of another source or cluster" in str(row))
        slower.tool("feeds", "remove", "accounts")
        slower.feed("accounts", lambda row: row["state"] == "removed")
        self.cluster.start(1)
        self.insert(3)
        self.assert_equal_soon()

    def test_the_url_of_another_database_does_not_orphan_the_slot(self):
        self.follow()
        self.cluster.kill(1)
        self.cluster.flags = [f"--postgres={self.postgres.url.removesuffix('postgres')}template1"]
        self.cluster.start(1)
        self.cluster.tool("feeds", "remove", "accounts")
        row = self.cluster.feed("accounts", lambda row: "belongs to the database postgres" in str(row))
        self.assertEqual(row["state"], "removing")

    def test_a_pool_is_refused_and_keeps_the_settings_of_its_other_clients(self):
        port = port_of(self.postgres.ports.reserve())
        settings = self.postgres.folder / "pool.ini"
        lines = ["[databases]", f"postgres = host={HOST} port={self.postgres.port} user=test", "[pgbouncer]"]
        lines += [f"listen_addr = {HOST}", f"listen_port = {port}", "unix_socket_dir =", "auth_type = any"]
        lines += ["pool_mode = transaction", "default_pool_size = 1", "ignore_startup_parameters = options"]
        settings.write_text("\n".join(lines))
        self.enterContext(Process("/usr/sbin/pgbouncer", "-q", settings, user=SERVER_USER))
        self.postgres.url = f"postgres://test@{HOST}:{port}/postgres"
        self.start()
        self.failure("not to a pool")
        self.assertEqual(self.sql("SHOW synchronous_commit"), "on")

    def test_a_source_that_waits_for_room_does_not_adopt_a_new_slot(self):
        self.sql("SELECT pg_create_physical_replication_slot('other' || n) FROM generate_series(1, 10) n")
        self.start()
        self.failure("max_replication_slots")
        self.cluster.kill(1)
        self.sql("SELECT pg_drop_replication_slot('other1')")
        self.sql("SELECT pg_create_logical_replication_slot('lovebird_accounts', 'pgoutput')")
        self.cluster.start(1)
        self.failure("of another source or cluster")

    def test_a_removal_while_the_slot_is_being_created(self):
        self.sql("ALTER SYSTEM SET max_prepared_transactions = 1")
        self.restart_postgres()
        self.sql("BEGIN; CREATE TABLE other (); PREPARE TRANSACTION 'open'")
        self.start()
        self.failure("pg_prepared_xacts")
        self.cluster.tool("feeds", "remove", "accounts")
        self.sql(self.remedy("removing", "waits for open transactions"))
        self.cluster.feed("accounts", lambda row: row["state"] == "removed")
        self.assertEqual(self.sql("SELECT count(*) FROM pg_replication_slots"), "0")
