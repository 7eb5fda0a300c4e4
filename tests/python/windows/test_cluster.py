"""Three nodes of the arithmetic example."""

import os
import tempfile
import unittest
from pathlib import Path

from harness.cluster import Cluster
from harness.processes import Process, attempt, run


class UnderWine(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        prefix = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.environment = os.environ | {
            "WINEPREFIX": str(prefix),
            "WINEDEBUG": "-all",
            # With these, Wine would download Mono and Gecko, and write menus into the home directory.
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",
        }
        # The server stays while all nodes are down.
        with Process("wineserver", "-p", log=prefix / "server.log", env=cls.environment) as server:
            assert server.wait(60) == 0
        cls.addClassCleanup(attempt, "wineserver", "-w", env=cls.environment)
        # This ends only the processes of this prefix.
        cls.addClassCleanup(attempt, "wineserver", "-k", env=cls.environment)
        with Process("wine", "wineboot", "--init", env=cls.environment) as boot:
            assert boot.wait(600) == 0
        library = prefix / "drive_c/windows/system32/bcryptprimitives.dll"
        if not library.exists():
            run("x86_64-w64-mingw32-gcc", "-shared", "-o", library, Path(__file__).with_name("random.c"))

    def cluster(self, *flags):
        cluster = Cluster("arithmetic.exe", *flags)
        cluster.wrapper = ["wine"]
        cluster.environment = self.environment
        # A node on Windows does not share a port with the socket that reserves it.
        cluster.ports.close()
        return cluster

    def add(self, cluster, count):
        for _ in range(count):
            cluster.write("x+=1")

    def test_writes_survive_kills_and_a_node_catches_up_from_a_snapshot(self):
        with self.cluster("--snapshot-records=20", "--keep-records=5") as cluster:
            cluster.start().ready()
            self.add(cluster, 10)
            # One of them is the leader when it is killed.
            for node in cluster.nodes:
                cluster.kill(node)
                self.add(cluster, 70)
                cluster.start(node).ready()
            cluster.kill()
            cluster.start().ready()
            for node in cluster.nodes:
                self.assertEqual(cluster.call("/variables/x", node=node)["value"], 220)
                log = cluster.log(node).read_text()
                self.assertIn("durability is untested on Windows", log)
                self.assertIn("restored the state from a snapshot", log)

    def test_a_data_directory_is_locked_until_its_node_stops(self):
        with self.cluster() as cluster:
            cluster.start().ready()
            self.add(cluster, 1)
            flags = [flag for flag in cluster.node_flags(1) if not flag.startswith(("--http", "--raft"))]
            second = ["wine", cluster.program, "node", *flags, "--http=127.0.0.1:0", "--raft=127.0.0.1:0"]
            self.assertIn("in use", run(*second, fails=True, env=self.environment))

            with cluster.processes.pop(1) as first:
                first.stdin.close()
                self.assertEqual(first.wait(cluster.patience), 0)
            cluster.start(1).ready()
            self.assertEqual(cluster.call("/variables/x", node=1)["value"], 1)
