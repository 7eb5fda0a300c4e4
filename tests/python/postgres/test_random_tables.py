"""Random tables and changes end equal row by row, under kills of both sides. LOVEBIRD_SEED chooses them."""

import os
import random

from .items import COLUMNS, Items

TYPES = f"""
    CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
    CREATE DOMAIN email AS extensions.citext;
    CREATE COLLATION loose (provider = icu, locale = 'und-u-kn-ks-level1', deterministic = false);
    CREATE TYPE label AS ENUM ({", ".join(f"'{n * 37 % 1000}'" for n in range(1000))});
    CREATE DOMAIN grade AS label;
    CREATE TYPE pair AS (word extensions.citext, number int)"""

WORD = r"""(ARRAY['a', 'B', 'é ', 'c''\', 'D",'])[1 + n % 5] || n"""
SPECIAL = "coalesce((ARRAY['NaN', 'Infinity', '-Infinity'])[n]::numeric, (n - 30) / 7.0)"

# For each type, a different key for each number `n` below 1000.
KEYS = {
    "email": WORD,
    'varchar(9) COLLATE "en-x-icu"': WORD,
    "char(9) COLLATE loose": WORD,
    "text": "large(n)",
    "grade": "n::text::label",
    "extensions.citext[]": f"ARRAY[nullif(n % 3, 0)::text, {WORD}]",
    "pair": f"ROW(nullif(left({WORD}, 1), 'é'), n)::pair",
    "float4": SPECIAL,
    "numeric": SPECIAL,
    "bytea": "int4send(n * 999983)",
    "numrange": "numrange(nullif(n % 12, 0), n + 12)",
    "interval": "make_interval(months => n % 3, hours => -40 * n, secs => n / 8.0)",
    "bit(12)": "(n * 37)::bit(12)",
}
FIRST_ROWS = 60
STOPS = 2


class RandomTable:
    """Writes the statements for one table. The column `n` has the number from which a row's key is made."""

    def __init__(self, name, key_type, is_mirror, chance):
        self.name = name
        self.key_type = key_type
        self.is_mirror = is_mirror
        self.chance = chance
        self.key = chance.choice(["id", "id, part", "part, id"])
        self.is_partitioned = self.key != "id" and chance.random() < 0.7
        self.parts = 3
        self.last_number = 0

    def create(self, version):
        generated = "doubled" if version >= 18 else "unread"
        self.columns = [f"id {self.key_type} NOT NULL", "n int", *COLUMNS]
        if self.chance.random() < 0.5:
            self.columns.append(f"{generated} int GENERATED ALWAYS AS (2 * count) STORED")
        if not self.is_partitioned:
            return self.leaf(self.name)
        return f"""{self.definition(self.name)} PARTITION BY LIST (part);
            CREATE TABLE {self.name}_rest PARTITION OF {self.name} DEFAULT PARTITION BY LIST (part);
            {"".join(self.partition(part) for part in range(self.parts))}"""

    def definition(self, name):
        self.chance.shuffle(self.columns)
        return f"CREATE TABLE {name} ({', '.join(self.columns)}, PRIMARY KEY ({self.key}))"

    def leaf(self, name):
        identities = (
            ["DEFAULT", "DEFAULT", f"USING INDEX {name}_wide", "FULL"] if self.is_mirror else ["FULL"]
        )
        return f"""{self.definition(name)}; CREATE UNIQUE INDEX {name}_wide ON {name} (part, id);
            ALTER TABLE {name} REPLICA IDENTITY {self.chance.choice(identities)};"""

    def partition(self, part):
        name = f"{self.name}_{part}"
        parent = self.name + self.chance.choice(["", "_rest"])
        return f"{self.leaf(name)} ALTER TABLE {parent} ATTACH PARTITION {name} FOR VALUES IN ({part});"

    def insert(self, count):
        first = self.last_number + 1
        self.last_number += count
        return f"""INSERT INTO {self.name} (n, id, part, body, document, padding)
            SELECT n, {KEYS[self.key_type]}, n % {self.parts}, (ARRAY[large(n), 'small'])[n % 4],
                (ARRAY[jsonb_build_object('a', large(-n)), '[1.5]'])[n % 7], (ARRAY[large(n)])[n % 5]
            FROM generate_series({first}, {self.last_number}) n;"""

    def change(self, is_copying):
        """Leaves the rows alone that stop the copy."""
        some = f"WHERE count IS NOT NULL AND n % 11 = {self.chance.randrange(11)}"
        # A row that moves between the parts of a copy without its large values causes a fresh copy, which would hide a gap.
        values = ", body = body || '.', document = document || '[]'" if is_copying else ""
        update = f"UPDATE {self.name} SET"
        match self.chance.randrange(8):
            case 0:
                return self.insert(5)
            case 1:
                return f"DELETE FROM {self.name} {some};"
            case 2:
                return f"{update} body = (ARRAY[large(count), 'short'])[n % 3] {some};"
            case 3:
                return f"{update} part = {self.chance.randrange(self.parts)} {values} {some};"
            case 4:
                key = f"SELECT n, {KEYS[self.key_type]} FROM (SELECT 999 - n AS n) mirrored"
                return f"{update} (n, id) = ({key}) {values} {some};"
            case 5 if self.is_partitioned:
                self.parts += 1
                return self.partition(self.parts - 1)
            case _:
                return f"{update} count = count + 1 WHERE count IS NOT NULL AND n % 3 <> {self.chance.randrange(3)};"

    def remove_many(self):
        choices = [f"TRUNCATE {self.name};"]
        if self.is_partitioned:
            choices += [f"TRUNCATE {self.name}_1;", f"DROP TABLE {self.name}_2; {self.partition(2)}"]
        return self.chance.choice(choices) + self.insert(30)


class RandomTables(Items):
    def change_all(self, is_copying=False):
        for _ in range(3):
            self.sql("".join(table.change(is_copying) for table in self.tables * 2))

    def kill_postgres(self):
        self.postgres.stop()
        self.postgres.start()

    def kill_nodes(self):
        nodes = {self.cluster.feed("t0")["node"], *self.chance.sample([1, 2, 3], self.chance.randrange(3))}
        self.cluster.kill(*nodes)
        self.cluster.start(*nodes)

    def assert_all_equal_soon(self):
        for table in self.tables:
            self.assert_equal_soon(table.name)

    def create_tables(self):
        key_types = self.chance.sample(list(KEYS), len(KEYS))
        self.tables = [
            RandomTable(f"t{at}", key, at % 3 > 0, self.chance) for at, key in enumerate(key_types)
        ]
        self.sql(TYPES)
        for table in self.tables:
            self.sql(table.create(self.postgres.version) + table.insert(FIRST_ROWS))
            # These rows do not fit the program's type. So the copy stops before each, until it is corrected.
            stops = self.chance.sample(range(1, FIRST_ROWS), STOPS)
            self.sql(f"UPDATE {table.name} SET count = NULL WHERE n = ANY (ARRAY{stops})")

    def wait_for_next_stops(self, errors):
        for table in self.tables:
            last = errors.get(table.name)
            errors[table.name] = self.cluster.feed(
                table.name, lambda row, last=last: "column count" in str(row) and row["last_error"] != last
            )["last_error"]

    def pass_stops(self):
        for table in self.tables:
            first = f"SELECT n FROM {table.name} WHERE count IS NULL ORDER BY {table.key} LIMIT 1"
            self.sql(f"UPDATE {table.name} SET count = 0 WHERE n = ({first})")

    def test_all_tables_end_equal(self):
        self.chance = random.Random(os.environ.get("LOVEBIRD_SEED", "1"))
        self.create_tables()
        self.start(
            *(f"--{'mirrors' if table.is_mirror else 'rows'}={table.name}" for table in self.tables), size=3
        )
        kills = [self.kill_postgres, self.kill_nodes]

        errors = {}
        for stop in range(STOPS):
            self.wait_for_next_stops(errors)
            self.change_all(is_copying=True)
            self.pass_stops()
            kills[stop % 2]()
            if stop == 0:
                slots = self.slots()
        self.assert_all_equal_soon()

        for kill in kills:
            self.change_all()
            kill()
            self.change_all()
        self.assert_all_equal_soon()
        self.assertEqual(self.slots(), slots, "no table has needed a fresh copy")

        self.sql("".join(table.remove_many() for table in self.tables))
        for kill in kills:
            self.change_all()
            kill()
        self.assert_all_equal_soon()
