"""`pg_upgrade` to the installation in LOVEBIRD_NEWER_POSTGRES, as the guide describes it."""

import os
import signal
import unittest
from pathlib import Path

from harness.postgres import INITDB_OPTIONS

from .cluster import ACCOUNTS, SourceCluster
from .following import Following

NEWER = os.environ.get("LOVEBIRD_NEWER_POSTGRES")


@unittest.skipUnless(NEWER, "needs LOVEBIRD_NEWER_POSTGRES")
class Upgrades(Following):
    def need_lasting_slots(self, are_needed=True):
        if (self.postgres.version >= 17) != are_needed:
            self.skipTest("is for another version")

    def upgrade(self):
        server = self.postgres
        older = server.programs
        server.programs = Path(NEWER) / "bin"
        checksums = "--no-data-checksums" if server.version < 18 else ""
        server.shell(f"mv data old; {server.programs}/initdb data {INITDB_OPTIONS} {checksums}")
        server.configure("wal_level=logical")
        server.shell(f"{server.programs}/pg_upgrade --no-sync -U test -b {older} -d old -D data")
        server.start()

    def test_the_source_goes_on_and_repeats_nothing(self):
        self.need_lasting_slots()
        self.assert_goes_on()

    def test_so_does_the_source_of_a_partitioned_table(self):
        self.need_lasting_slots()
        self.sql("ALTER TABLE pgbench_accounts RENAME TO part")
        self.sql(ACCOUNTS.replace(";", " PARTITION BY RANGE (aid);"))
        self.sql("ALTER TABLE pgbench_accounts ATTACH PARTITION part DEFAULT")
        self.assert_goes_on()

    def test_a_mirror_with_an_enum_needs_no_copy(self):
        self.need_lasting_slots()
        self.sql("CREATE TYPE letter AS ENUM ('a')")
        self.sql("ALTER TABLE pgbench_accounts ALTER filler TYPE letter USING 'a'")
        flags = [f"--postgres={self.postgres.url}", "--with=mirror"]
        self.cluster = self.enterContext(SourceCluster("pgbench", *flags, size=1)).start()
        self.cluster.feed("accounts", lambda row: row["lag_records"] == 0)
        self.postgres.stop(signal.SIGINT)
        self.upgrade()
        for aid in (2, 3):
            self.insert(aid)
            self.assert_equal_soon()
        self.assertEqual(self.cluster.feed("accounts")["cursor"], 3)

    def assert_goes_on(self):
        flags = [f"--postgres={self.postgres.url}", "--with=accounts,changes"]
        self.cluster = self.enterContext(SourceCluster("pgbench", *flags, size=1)).start()
        streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        self.cluster.until("both sources follow", lambda: self.sql(streams) == "2")
        self.insert(2)
        self.assert_equal_soon()
        self.insert(3)
        self.postgres.stop(signal.SIGINT)
        self.cluster.kill(1)
        self.upgrade()
        self.insert(4)
        self.cluster.start(1)
        self.assert_equal_soon()
        changes = self.cluster.changes(1, -1)
        self.addCleanup(changes.close)
        self.assertEqual([next(changes)["insert"]["aid"] for _ in range(4)], [1, 2, 3, 4])

    def test_a_cluster_that_is_restored_to_the_time_of_the_upgrade_is_lost(self):
        self.need_lasting_slots()
        self.follow()
        self.postgres.stop(signal.SIGINT)
        backups = self.cluster.folder / "backups"
        self.cluster.tool("export", f"--out={backups}")
        self.upgrade()
        for aid in (3, 4):
            self.insert(aid)
            self.assert_equal_soon()
        self.cluster.restore(next(path for path in backups.iterdir() if path.is_dir())).start()
        self.assert_lost_until_reset("since the upgrade", [1, 2])

    def test_a_change_that_the_publication_has_hidden_since_the_upgrade(self):
        self.need_lasting_slots()
        self.follow()
        self.postgres.stop(signal.SIGINT)
        self.cluster.kill(1)
        self.upgrade()
        self.sql("""ALTER PUBLICATION lovebird_accounts SET (publish = 'insert'); DELETE FROM pgbench_accounts;
            ALTER PUBLICATION lovebird_accounts SET (publish = 'insert, update, delete, truncate')""")
        self.cluster.start(1)
        self.assert_lost_until_reset("since the upgrade", [1, 2])

    def test_from_an_older_version_a_reset_copies_the_table_again(self):
        self.need_lasting_slots(False)
        self.follow()
        self.postgres.stop(signal.SIGINT)
        self.upgrade()
        self.sql("DELETE FROM pgbench_accounts WHERE aid = 1")
        self.assert_lost_until_reset("an upgrade from PostgreSQL 16 or older", [1, 2])
