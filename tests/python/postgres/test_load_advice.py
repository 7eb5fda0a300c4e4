"""A load adopts columns of many types. No advice in its errors loses a type or a value."""

import json

from .loading import Loading

TIME = "2026-01-02 03:04:05"
UTC = "timestamp with time zone"
LOCAL = "timestamp without time zone"
FITS = "the column stays as it is"
ASIDE = "the column is kept under another name"

# The column's type, its old value, the value of a record, that value as PostgreSQL prints it, and the type afterwards.
CASES = [
    ("timestamp(6) with time zone", f"{TIME}+00", "2026-01-02T03:04:05.123456Z", f"{TIME}.123456+00", FITS),
    ("timestamp(3) with time zone", f"{TIME}+00", "2026-01-02T03:04:05.120000Z", f"{TIME}.12+00", FITS),
    ("timestamp(3) with time zone", f"{TIME}+00", "2026-01-02T03:04:05.1239Z", f"{TIME}.1239+00", UTC),
    ("timestamp(0) without time zone", TIME, "2026-01-02T03:04:05.5", f"{TIME}.5", LOCAL),
    (LOCAL, TIME, "2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z", ASIDE),
    ("date", "2026-01-02", "soon", "soon", ASIDE),
    ("character varying(3)", "old", "äöü", "äöü", FITS),
    ("character varying(3)", "old", "new ", "new ", "character varying"),
    ("character(3)", "old", "new", "new", FITS),
    ("character(3)", "old", "a ", "a ", "text"),
    ("numeric(5,2)", "1.50", "-999.990", "-999.99", FITS),
    ("numeric(5,2)", "1.50", 0.25, "0.25", FITS),
    ("numeric(5,2)", "1.50", 1000, "1000", "numeric"),
    ("numeric(5,2)", "1.50", "0.125", "0.125", "numeric"),
    ("numeric(5,2)", "1.50", "1e-9", "0.000000001", "numeric"),
    ("smallint", "1", 70_000, "70000", "bigint"),
    ("real", "0.5", 0.1, "0.1", "double precision"),
    ("real", "1.2345679", 2**24 + 1, str(2**24 + 1), "numeric"),
    ("double precision", "0.30000000000000004", 2**63 - 1, str(2**63 - 1), "numeric"),
    ("boolean", "true", 2, "2", ASIDE),
    ("uuid", "00000000-0000-0000-0000-000000000000", "none", "none", ASIDE),
    ("inet", "127.0.0.1/32", "home", "home", ASIDE),
    ("mood", "glad", "sad", "sad", ASIDE),
    ("character varying(3)[]", "{a,b}", ["long"], '["long"]', ASIDE),
    ("interval NOT NULL DEFAULT '0'", "1 day", 5, "5", ASIDE),
]


class Advice(Loading):
    def test_a_column_takes_a_value_or_the_advice_keeps_its_type_and_its_rows(self):
        columns = ", ".join(f"c{number} {case[0]}" for number, case in enumerate(CASES))
        values = ", ".join(f"'{case[1]}'" for case in CASES)
        self.sql(f"""CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE mirror ({columns});
            INSERT INTO mirror VALUES ({values})""")
        self.start()
        for number, (before, old, value, printed, after) in enumerate(CASES):
            with self.subTest(before=before, value=value):
                column = f"c{number}"
                self.put("key", **{column: value, "cents": number})
                if after != FITS:
                    self.sql(self.advice(f'"{column}" does not fit'))
                self.shows("mirror", "_key", "cents", {None: None, "key": number})
                new = self.sql(f"SELECT to_json({column}::text) FROM mirror WHERE _key = 'key'")
                self.assertEqual(json.loads(new), printed)

                # The column that has the old row is still at its place.
                name, kind = self.sql(f"""SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
                    WHERE attrelid = 'mirror'::regclass AND attnum = {number + 1}""").split("|")
                self.assertEqual(kind, before.split(" NOT")[0] if after in (FITS, ASIDE) else after)
                self.assertEqual(name == column, after != ASIDE)
                self.assertEqual(self.sql(f'SELECT "{name}"::text FROM mirror WHERE _key IS NULL'), old)

    def test_a_new_column_beside_an_old_one_has_the_type_of_its_field(self):
        self.sql("CREATE SCHEMA report; CREATE TABLE report.report (at timestamp)")
        self.start("--extremes=report")
        self.sql(self.advice('"at" does not fit'))
        types = "SELECT DISTINCT pg_typeof(at) FROM report.report"
        self.cluster.until("the rows are there", lambda: self.sql(types) == UTC)

    def test_a_database_in_latin1_is_replaced_by_one_in_utf8(self):
        self.sql("CREATE DATABASE reports ENCODING 'LATIN1' TEMPLATE template0")
        self.sql("CREATE DATABASE wider ENCODING 'UTF8' TEMPLATE template0")
        administrator = self.postgres.url
        reports = administrator.removesuffix("postgres") + "reports"
        self.postgres.url = f"{reports}?client_encoding=UTF8"
        self.start(url=reports)
        self.sell(1, customer="ä")
        self.shows("sales", "cents", "customer", {1: "ä"})
        self.sell(2, customer="x\0y")
        self.put("a", customer="€")
        for feed in ("sales", "mirror"):
            self.error("created with ENCODING 'UTF8'", feed)

        self.cluster.kill()
        self.restore(self.dump(), reports.replace("reports", "wider"))
        self.postgres.url = administrator
        self.sql("DROP DATABASE reports (FORCE)")
        self.sql("ALTER DATABASE wider RENAME TO reports")
        self.postgres.url = reports
        self.cluster.start().ready()
        self.shows("sales", "cents", "customer", {1: "ä", 2: "x\ufdd00y"})
        self.shows("mirror", "_key", "customer", {"a": "€"})
