"""Lets promtool evaluate the rules on the metrics of real nodes.

The rules wait for minutes. So each real scrape stands for a long time in which nothing changes.
"""

import json
import re
import ssl
import tempfile
import time

from harness.cluster import Cluster
from harness.processes import attempt
from harness.programs import ROOT

RULES = ROOT / "deploy/alerts.yaml"
METRICS = set(re.findall(r"lovebird_\w+", RULES.read_text()))

# The rules look back for up to an hour, and wait for up to ten minutes. Some forget a change after 15 minutes.
MINUTES_BEFORE = 70
MINUTES_AFTER = 13
SCRAPE_SECONDS = 5

# The value of each series, under its name and labels.
Scrape = dict[str, float]


def operators_tls(cluster: Cluster) -> ssl.SSLContext | None:
    """With TLS, only an operator may read the metrics."""
    folder = cluster.folder / "certs"
    if not folder.exists():
        return None
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.load_cert_chain(folder / "operator-prometheus.pem", folder / "operator-prometheus.key")
    return context


def scrape(cluster: Cluster) -> Scrape:
    """What Prometheus would store of all nodes, as far as the rules use it."""
    series: Scrape = {}
    for node in cluster.nodes:
        target = f'job="lovebird",instance="{cluster.http[node]}"'
        try:
            reply = cluster.send(node, "/metrics", seconds=SCRAPE_SECONDS, tls=operators_tls(cluster))
            text = reply.text() if reply.status == 200 else None
        except (ConnectionError, TimeoutError):
            text = None
        series[f"up{{{target}}}"] = float(text is not None)
        for name, labels, value in re.findall(r"^(\w+)\{(.*)\} (\S+)$", text or "", re.MULTILINE):
            if name in METRICS:
                # The clock of promtool begins at 0.
                origin = time.time() if name.endswith("_timestamp_seconds") else 0
                series[f"{name}{{{labels},{target}}}"] = float(value) - origin
    return series


def in_namespace(series: str, namespace: str) -> str:
    name, _, labels = series.removesuffix("}").partition("{")
    return f'{name}{{namespace="{namespace}",{labels}}}'


def check(before: Scrape, after: Scrape, *alerts: str) -> None:
    """Fails unless no rule fires before the change, and these rules fire after it.

    A cluster with the same name runs in another namespace, and stays healthy. It must not hide an alert.
    """

    def values(name: str) -> str:
        first = f"{before[name]:f}+0x{MINUTES_BEFORE}" if name in before else f"_x{MINUTES_BEFORE + 1}"
        second = f"{after[name]:f}+0x{MINUTES_AFTER}" if name in after else "stale"
        return f"{first} {second}"

    quiet = {"expr": "ALERTS", "eval_time": f"{MINUTES_BEFORE}m", "exp_samples": []}
    firing = [
        {
            "expr": f'group(ALERTS{{alertname="{alert}",alertstate="firing",namespace!="staging"}})',
            "eval_time": f"{MINUTES_BEFORE + MINUTES_AFTER}m",
            "exp_samples": [{"labels": "{}", "value": 1}],
        }
        for alert in alerts
    ]
    series = [{"series": in_namespace(name, "production"), "values": values(name)} for name in before | after]
    # No rule can tell that all targets of one namespace have vanished.
    if after:
        steady = f"+0x{MINUTES_BEFORE + MINUTES_AFTER + 1}"
        series += [
            {"series": in_namespace(name, "staging"), "values": f"{value:f}{steady}"}
            for name, value in before.items()
        ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [quiet, *firing]}
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        # JSON is YAML, too.
        json.dump({"rule_files": [str(RULES)], "tests": [test]}, file)
        file.flush()
        done = attempt("promtool", "test", "rules", file.name)
    assert done.returncode == 0, done.stdout + done.stderr
