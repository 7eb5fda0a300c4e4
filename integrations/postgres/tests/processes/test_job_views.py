"""The example job-views takes its members from PostgreSQL, as its README says."""

import os
import re
import unittest
from contextlib import closing
from pathlib import Path

from servers import Cluster, Postgres, until

PROGRAMS = Path(os.environ["LOVEBIRD_PROGRAMS"])
README = Path(__file__).resolve().parents[4] / "examples/job-views/README.md"


class JobViews(unittest.TestCase):
    def test_the_counts_have_the_industries_of_the_database(self):
        postgres = self.enterContext(Postgres())
        postgres.sql(re.findall("```sql(.*?)```", README.read_text(), re.DOTALL)[0])
        flag = f"--postgres={postgres.url}"
        cluster = self.enterContext(Cluster(PROGRAMS / "job-views", PROGRAMS / "lovebird", 1, flag))
        cluster.feed("members", lambda row: row["lag_records"] == 0)
        postgres.sql("UPDATE members SET industry = 'bees' WHERE name = 'bob'")
        cluster.feed("members", lambda row: (row["cursor"], row["lag_records"]) == (5, 0))
        cluster.call("/sample", {})
        until("the job has counted", lambda: "bees" in str(cluster.call("/counts/1")))
        self.assertNotIn("finance", str(cluster.call("/counts/1")))

        with closing(cluster.connect()) as connection:
            connection.request("PUT", "/members/ada", '{"industry": "cages"}')
            self.assertEqual(connection.getresponse().status, 409)
