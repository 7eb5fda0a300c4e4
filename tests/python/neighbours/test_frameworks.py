"""The migrations of Django, Prisma and Alembic give the same database in `sql-service` as in plain SQLite."""

import datetime
import io
import json
import os
import sqlite3
import unittest
from contextlib import closing

import django
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django import conf, db
from django.core.management import call_command
from django.db.migrations.executor import MigrationExecutor
from harness.cluster import Cluster
from harness.ports import HOST, port_of
from harness.processes import run
from harness.waiting import until
from pyrqlite import dbapi2

DJANGO_ROWS = """
INSERT INTO auth_user (id, password, last_login, is_superuser, username, first_name, last_name, email, is_staff, is_active, date_joined)
VALUES (1, '', '2020-01-02 03:04:05', 0, 'zoë', '', '', '', 0, 1, '2020-01-02 03:04:05');
INSERT INTO auth_group VALUES (1, 'staff'); INSERT INTO auth_user_groups VALUES (1, 1, 1);
"""

PRISMA_CONFIG = """
const { PrismaLibSQL } = require("@prisma/adapter-libsql");
const adapter = async () => new PrismaLibSQL({ url: "file::memory:" });
module.exports = { experimental: { adapter: true }, engine: "js", adapter };
"""

PRISMA_SCHEMA = """
datasource db {
  provider = "sqlite"
  url = "file:unused.db"
}
model Owner {
  id Int @id @default(autoincrement())
  name String?
  pets Pet[]
}
model Pet {
  id Int @id
  ownerId Int
  owner Owner @relation(fields: [ownerId], references: [id], onDelete: Cascade)
}
"""


class Frameworks(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster("sql-service", "--election-ms=2000")).start().ready()
        self.plain_file = self.cluster.folder / "plain.db"
        self.plain = self.enterContext(closing(sqlite3.connect(self.plain_file)))

    def execute(self, sql):
        self.assertNotIn("error", self.cluster.write(json.dumps([sql]), "/db/execute")["results"][0], sql)

    def on_both(self, sql):
        if sql:
            self.plain.executescript(sql)
            self.execute(sql)

    def assert_equal_databases(self):
        for node in self.cluster.nodes:
            file = self.cluster.folder / f"backup-{node}.db"
            file.write_bytes(self.cluster.send(node, "/db/backup").body)
            with closing(sqlite3.connect(file)) as ours:
                ours.execute("DROP TABLE IF EXISTS lovebird_notes")
                self.assertCountEqual(ours.iterdump(), self.plain.iterdump())

    def test_django(self):
        apps = [
            f"django.contrib.{name}" for name in ("contenttypes", "auth", "sessions", "sites", "flatpages")
        ]
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": self.plain_file}
        conf.settings.configure(INSTALLED_APPS=apps, DATABASES={"default": database})
        django.setup()
        self.addCleanup(db.connection.close)
        executor = MigrationExecutor(db.connection)
        for migration, _ in executor.migration_plan(executor.loader.graph.leaf_nodes()):
            self.on_both(
                call_command("sqlmigrate", migration.app_label, migration.name, stdout=io.StringIO())
            )
            if str(migration) == "auth.0001_initial":
                self.on_both(DJANGO_ROWS)
        self.assertEqual(self.plain.execute("SELECT * FROM auth_user_groups").fetchall(), [(1, 1, 1)])
        self.assert_equal_databases()

        tables = self.plain.execute(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
        )
        drops = [f"DROP TABLE {name};" for (name,) in tables]
        for body in [
            self.plain_file.read_bytes(),
            "\r\n".join([*drops, *self.plain.iterdump()]).encode("utf-16"),
        ]:
            self.execute("DELETE FROM auth_user_groups")
            self.cluster.write(body, "/db/load")
            self.assert_equal_databases()

    def test_prisma(self):
        files = {
            "prisma.config.js": PRISMA_CONFIG,
            "old.prisma": PRISMA_SCHEMA,
            "new.prisma": PRISMA_SCHEMA.replace("String?", 'String @unique @default("nobody")'),
        }
        for name, text in files.items():
            (self.cluster.folder / name).write_text(text)
        (self.cluster.folder / "node_modules").symlink_to(os.environ["NODE_PATH"])
        own = [f"--chdir={self.cluster.folder}", f"TMPDIR={self.cluster.folder}", "CHECKPOINT_DISABLE=1"]
        diff = ["env", *own, "node_modules/.bin/prisma", "migrate", "diff", "--script"]

        def migration(*arguments):
            output = run(*diff, *arguments)
            return output[output.index("-- ") :]

        self.on_both(migration("--from-empty", "--to-schema-datamodel=old.prisma"))
        self.on_both("INSERT INTO Owner VALUES (1, NULL); INSERT INTO Pet VALUES (1, 1)")
        self.on_both(migration("--from-schema-datamodel=old.prisma", "--to-schema-datamodel=new.prisma"))
        self.assertEqual(self.plain.execute("SELECT name FROM Owner, Pet").fetchall(), [("nobody",)])
        self.assert_equal_databases()

    def test_alembic_and_reflection(self):
        reflected = sa.MetaData()
        for url in [f"sqlite:///{self.plain_file}", f"rqlite+pyrqlite://{self.cluster.http[2]}/"]:
            with sa.create_engine(url, poolclass=sa.NullPool).begin() as connection:
                connection.dialect.server_version_info = (3, 55)
                context = MigrationContext.configure(connection)
                op = Operations(context)
                owner = op.create_table(
                    "owner",
                    sa.Column("id", sa.Integer, primary_key=True),
                    sa.Column("name", sa.Text, index=True),
                )
                pet = op.create_table(
                    "pet", sa.Column("owner", sa.Integer, sa.ForeignKey("owner.id", ondelete="CASCADE"))
                )
                op.bulk_insert(owner, [{"id": 1, "name": "ada"}])
                op.bulk_insert(pet, [{"owner": 1}])
                with op.batch_alter_table("owner") as batch:
                    batch.alter_column("name", nullable=False)
                    batch.add_column(sa.Column("age", sa.Integer, server_default="7"))
                reflected.reflect(connection)
                self.assertEqual(
                    (set(reflected.tables), compare_metadata(context, reflected)), ({"owner", "pet"}, [])
                )
        self.assert_equal_databases()

    def test_the_forms_of_rqlites_clients(self):
        self.execute("CREATE TABLE t (at timestamp); INSERT INTO t VALUES ('2020-01-02 03:04:05.25')")
        with closing(
            dbapi2.connect(host=HOST, port=port_of(self.cluster.http[1]), detect_types=dbapi2.PARSE_DECLTYPES)
        ) as client:
            self.assertEqual(
                client.execute("SELECT at FROM t").fetchone()[0],
                datetime.datetime.fromisoformat("2020-01-02 03:04:05.25"),
            )
        plan = self.cluster.write('["EXPLAIN QUERY PLAN SELECT * FROM t"]', "/db/request")
        self.assertEqual(plan["results"][0]["values"][0][-1], "SCAN t")

        def urls():
            return {
                int(name): node.get("api_addr")
                for name, node in self.cluster.send(1, "/nodes").json().items()
            }

        until(
            "node 1 knows all addresses",
            lambda: urls() == {node: f"http://{address}" for node, address in self.cluster.http.items()},
        )
        ready = self.cluster.send(1, "/readyz")
        self.assertEqual((ready.status, ready.body), (200, b"[+]node ok\n[+]leader ok\n[+]store ok"))
        self.cluster.kill(2, 3)
        until("node 1 has no leader", lambda: self.cluster.send(1, "/readyz").status == 503)
        self.assertEqual(self.cluster.send(1, "/readyz?noleader").status, 200)
        self.assertEqual(
            [node["reachable"] for node in self.cluster.send(1, "/nodes?ver=2").json()["nodes"]],
            [True, False, False],
        )
