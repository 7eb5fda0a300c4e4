"""Clients that are generated from the document call the real servers."""

import sys
import unittest

from harness.cluster import WRITE_TIMEOUT_MS, Cluster
from harness.processes import run


class Clients(unittest.TestCase):
    def generate(self, cluster, package):
        """Returns the settings of a client. A warning would mean that the package lacks something."""
        (cluster.folder / "openapi.json").write_bytes(cluster.send(1, "/openapi.json").body)
        # The hooks only format the code.
        (cluster.folder / "config.json").write_text('{"post_hooks": []}')
        flags = ["--path=openapi.json", "--config=config.json", "--meta=none", f"--output-path={package}"]
        command = [sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning"]
        run(*command, *flags, cwd=cluster.folder)
        sys.path.append(str(cluster.folder))
        self.addCleanup(sys.path.remove, str(cluster.folder))
        return {
            "base_url": f"http://{cluster.http[1]}",
            "raise_on_unexpected_status": True,
            "httpx_args": {"trust_env": False},
        }

    def test_a_payment_is_made_once_and_errors_have_types(self):
        cluster = self.enterContext(Cluster("wallet", "--groups=2", size=1)).start().ready()
        settings = self.generate(cluster, "wallet_client")
        from wallet_client import Client, models
        from wallet_client.api.service import propose, query

        client = self.enterContext(Client(**settings))

        def send(key, body):
            return propose.sync_detailed(
                client=client, body=body, idempotency_key=key, timeout_ms=WRITE_TIMEOUT_MS
            )

        def pay(key, cents):
            payment = models.Payment(from_="ada", to="bob", cents=cents)
            return send(key, models.CommandPay(models.CommandPayPay(payment=payment, delay_ms=0)))

        def balance(account):
            return query.sync(client=client, body=account, timeout_ms=WRITE_TIMEOUT_MS).answer

        for account in ("ada", "bob"):
            deposit = models.CommandDeposit(models.CommandDepositDeposit(account=account, cents=100))
            self.assertIs(send(account, deposit).parsed.reply, models.ReplyOutput.DONE)
        first = pay("rent", 30).parsed
        self.assertEqual(pay("rent", 30).parsed, first)
        cluster.until("Bob has the money", lambda: balance("bob").cents == 130)
        self.assertEqual(balance("ada"), models.BalanceOutput(cents=70, waiting=0))
        self.assertIsNone(balance("eve"))

        self.assertIs(pay("yacht", 1000).parsed.reply, models.ReplyOutput.NOTENOUGHMONEY)
        reused = pay("rent", 31)
        self.assertEqual(reused.status_code, 422)
        self.assertIs(reused.parsed.outcome, models.LovebirdFailureOutcome.SETTLED)
        self.assertEqual(pay("gift", -1).parsed.line, 1)

    def test_a_topic_feeds_a_job_and_a_table_keeps_each_part_of_its_row(self):
        cluster = self.enterContext(Cluster("market", size=1))
        cluster.environment["MARKET_SAMPLES"] = "1"
        settings = self.generate(cluster.start().ready(), "market_client")
        from market_client import Client, models
        from market_client.api.job_totals import job_totals_query
        from market_client.api.table_samples import table_samples_get, table_samples_put
        from market_client.api.topic_orders import topic_orders_append

        call = {"client": self.enterContext(Client(**settings)), "timeout_ms": WRITE_TIMEOUT_MS}
        topic_orders_append.sync(body=models.Order(item="tea", count=3), **call)
        cluster.until("the job has counted", lambda: 3 in job_totals_query.sync(body="tea", **call).answers)

        key = '[7,"a/b"]'
        value = {
            "by_number": {"-1": "x"},
            "shape": {"kind": "Sorted", "descending": True},
            "next": {"ratio": 0.5},
        }
        self.assertIsInstance(table_samples_get.sync(key, **call), models.LovebirdFailure)
        written = table_samples_put.sync(key, body=models.Sample.from_dict(value), **call)
        row = table_samples_get.sync(key, **call)
        self.assertEqual((row.key, row.version), ([7, "a/b"], written.index))
        self.assertEqual((row.value.ratio, row.value.next_.ratio), (None, 0.5))
        self.assertEqual((row.value.by_number["-1"], row.value.shape.descending), ("x", True))
