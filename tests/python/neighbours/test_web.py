"""Chromium, nginx, and the receiver of a webhook."""

import json
import os
import re
import socket
import subprocess
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.cluster import Cluster
from harness.ports import HOST
from harness.processes import Process, run
from harness.waiting import until
from kafka_clients.cluster import KafkaCluster

CHROMIUM = """chromium --headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
    --disable-component-update --disable-sync --no-proxy-server --remote-debugging-port=0"""

NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    upstream nodes { NODES }
    server {
        listen LISTEN;
        location / { proxy_pass http://PAGE; }
        location /events { proxy_pass http://nodes; proxy_set_header Host $host; }
    }
}
"""


class Web(unittest.TestCase):
    def serve(self, script, receive):
        """Serves a page with this script. `receive` gets the JSON of each POST, and may return a status."""

        class Handler(BaseHTTPRequestHandler):
            def answer(self, status, body):
                self.send_response(status)
                self.send_header("Content-Type", "text/html")
                if status == 429:
                    self.send_header("Retry-After", "1")
                self.end_headers()
                self.wfile.write(body.encode())

            def do_GET(self):
                report = "const report = (it) => fetch('/', { method: 'POST', body: JSON.stringify(it) })"
                self.answer(200, f"<script>{report}; {script}</script>")

            def do_POST(self):
                self.answer(
                    receive(json.loads(self.rfile.read(int(self.headers["Content-Length"])))) or 200, ""
                )

            def log_message(self, *_):
                pass

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def spawn(self, folder, *command):
        environment = dict(os.environ, HOME=str(folder), TMPDIR=str(folder))
        self.enterContext(Process(*command, env=environment, stderr=subprocess.DEVNULL, process_group=0))

    def browse(self, cluster, url):
        flags = [f"--host-resolver-rules=MAP other.test {HOST}, MAP * ~NOTFOUND, EXCLUDE 127.*"]
        flags += [f"--user-data-dir={cluster.folder}/{time.monotonic_ns()}"]
        flags += ["--no-sandbox"] if os.geteuid() == 0 else []
        self.spawn(cluster.folder, *CHROMIUM.split(), *flags, url)

    def test_an_event_source_behind_nginx_gets_each_record_once_through_failovers(self):
        cluster = self.enterContext(Cluster("arithmetic", "--election-ms=1000")).start().ready()
        seen = []
        page = self.serve(
            "new EventSource('/events').onmessage = (it) => report(JSON.parse(it.data).index)", seen.append
        )
        proxy = cluster.ports.reserve()
        # The browser begins on node 1, and can continue only on node 2.
        nodes = f"server {cluster.http[1]}; server {cluster.http[2]} backup;"
        config = NGINX.replace("NODES", nodes).replace("LISTEN", proxy).replace("PAGE", f"{HOST}:{page}")
        (cluster.folder / "nginx.conf").write_text(config)
        self.spawn(
            cluster.folder, "/usr/sbin/nginx", "-e", "stderr", "-p", cluster.folder, "-c", "nginx.conf"
        )
        until("nginx listens", lambda: socket.create_connection(proxy.split(":"))).close()
        self.browse(cluster, f"http://{proxy}/")

        def write_and_await():
            last = until("a write succeeds", lambda: cluster.send(2, "/", "x+=1").json().get("index"))
            until("the page has each record once", lambda: sorted(seen) == list(range(1, last + 1)))

        write_and_await()
        cluster.tool_once("transfer", 1, nodes=[1])
        cluster.kill(1)
        write_and_await()
        cluster.kill(3)
        until("node 2 has no leader", lambda: cluster.send(2, "/ready").status == 503)
        # This stream ends together with that of the browser.
        run("curl", "--noproxy", "*", f"{proxy}/events")
        cluster.start().ready()
        write_and_await()

    def test_only_a_local_page_can_write_to_a_local_node(self):
        cluster = self.enterContext(Cluster("market", size=1)).start().ready()
        done = []
        request = "{ method: 'POST', mode: 'no-cors', body: JSON.stringify(location.hostname) }"
        page = self.serve(
            f"fetch('http://{cluster.http[1]}/commands', {request}).then(() => report(location.hostname))",
            done.append,
        )
        for host, writes in [("other.test", 0), (HOST, 1)]:
            self.browse(cluster, f"http://{host}:{page}/")
            until("the page has sent its request", lambda host=host: host in done)
            self.assertEqual(cluster.write(json.dumps(host), "/queries")["answer"], writes)

    def test_a_webhook_obeys_its_receiver(self):
        taken, times = [], []

        def receive(orders):
            counts = [order["count"] for order in orders]
            if len(counts) > 100:
                return 413
            if 333 in counts:
                return 422
            if sum(time.monotonic() - at < 1 for at in times) >= 3:
                return 429
            times.append(time.monotonic())
            return taken.extend(counts)

        receiver = f"http://{HOST}:{self.serve('', receive)}/"
        cluster = self.enterContext(KafkaCluster(size=1, program="market"))
        cluster.environment["MARKET_WEBHOOK"] = receiver
        cluster.serve()
        for count in range(600):
            cluster.write(json.dumps({"item": "tea", "count": count}), "/topics/orders")
        until("the last order has arrived", lambda: 599 in taken)
        self.assertEqual(taken, [count for count in range(600) if count != 333])
        (letter,) = map(json.loads, cluster.kcat(topic="refused"))
        self.assertEqual((letter["index"], letter["items"]), (334, [{"item": "tea", "count": 333}]))
        counted = re.compile(r"^lovebird_feed_dead_letters.* 1$", re.MULTILINE)
        until("the metrics count the dead letter", lambda: counted.search(cluster.send(1, "/metrics").text()))
