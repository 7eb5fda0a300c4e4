"""The example job-views takes its members from PostgreSQL, as its README says."""

import re
import unittest

from harness.postgres import Postgres
from harness.programs import ROOT

from .cluster import SourceCluster

README = ROOT / "examples/job-views/README.md"


class JobViews(unittest.TestCase):
    def test_the_counts_have_the_industries_of_the_database(self):
        postgres = self.enterContext(Postgres())
        postgres.sql(re.findall("```sql(.*?)```", README.read_text(), re.DOTALL)[0])
        flag = f"--postgres={postgres.url}"
        cluster = self.enterContext(SourceCluster("job-views", flag, size=1)).start()
        cluster.feed("members", lambda row: row["lag_records"] == 0)
        postgres.sql("UPDATE members SET industry = 'bees' WHERE name = 'bob'")
        cluster.feed("members", lambda row: (row["cursor"], row["lag_records"]) == (5, 0))
        cluster.find("/sample", {})
        cluster.until("the job has counted", lambda: "bees" in str(cluster.find("/counts/1")))
        self.assertNotIn("finance", str(cluster.find("/counts/1")))

        self.assertEqual(cluster.send(1, "/members/ada", '{"industry": "cages"}', method="PUT").status, 409)
