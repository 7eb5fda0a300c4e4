"""Chromium, nginx with its defaults, and the receiver of a webhook."""

import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import patch

from cluster import HOST, Cluster, run, until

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
        location /events { proxy_pass http://nodes; }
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
        process = self.enterContext(
            subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL, process_group=0)
        )
        self.addCleanup(os.killpg, process.pid, signal.SIGKILL)

    def browse(self, cluster, url):
        flags = [f"--host-resolver-rules=MAP other.test {HOST}, MAP * ~NOTFOUND, EXCLUDE 127.*"]
        flags += [f"--user-data-dir={cluster.folder}/{time.monotonic_ns()}"]
        flags += ["--no-sandbox"] if os.geteuid() == 0 else []
        self.spawn(cluster.folder, *CHROMIUM.split(), *flags, url)

    def test_an_event_source_behind_nginx_gets_each_record_once_through_failovers(self):
        cluster = self.enterContext(Cluster("--election-ms=1000")).start(without_port=(1, 2, 3))
        seen = []
        page = self.serve(
            "new EventSource('/events').onmessage = (it) => report(JSON.parse(it.data).index)", seen.append
        )
        proxy = cluster.reserve_ports()[1]
        # The browser begins on node 1, and can continue only on node 2.
        nodes = f"server {cluster.http[1]}; server {cluster.http[2]} backup;"
        config = NGINX.replace("NODES", nodes).replace("LISTEN", proxy).replace("PAGE", f"{HOST}:{page}")
        (cluster.folder / "nginx.conf").write_text(config)
        self.spawn(
            cluster.folder, "/usr/sbin/nginx", "-e", "stderr", "-p", cluster.folder, "-c", "nginx.conf"
        )
        until(lambda: socket.create_connection(proxy.split(":"))).close()
        self.browse(cluster, f"http://{proxy}/")

        def write_and_await():
            last = until(lambda: cluster.send(2, "/", "x+=1")[1].get("index"))
            until(lambda: sorted(seen) == list(range(1, last + 1)))

        write_and_await()
        cluster.tool("transfer", 1)
        cluster.kill(1)
        write_and_await()
        cluster.kill(3)
        until(lambda: cluster.send(2, "/ready")[0] == 503)
        # This stream ends together with that of the browser.
        subprocess.run(
            ["curl", "--noproxy", "*", f"{proxy}/events"], capture_output=True, timeout=60, check=True
        )
        cluster.start(without_port=(1, 2, 3))
        write_and_await()

    def test_only_a_local_page_can_write_to_a_local_node(self):
        cluster = self.enterContext(Cluster(size=1, program="market")).start(without_port=(1,))
        done = []
        request = "{ method: 'POST', mode: 'no-cors', body: JSON.stringify(location.hostname) }"
        page = self.serve(
            f"fetch('http://{cluster.http[1]}/commands', {request}).then(() => report(location.hostname))",
            done.append,
        )
        for host, writes in [("other.test", 0), (HOST, 1)]:
            self.browse(cluster, f"http://{host}:{page}/")
            until(lambda host=host: host in done)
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

        with patch.dict(os.environ, MARKET_WEBHOOK=f"http://{HOST}:{self.serve('', receive)}/"):
            cluster = self.enterContext(Cluster(size=1, program="market")).start()
        for count in range(600):
            cluster.write(json.dumps({"item": "tea", "count": count}), "/topics/orders")
        until(lambda: 599 in taken)
        self.assertEqual(taken, [count for count in range(600) if count != 333])
        (letter,) = map(json.loads, cluster.kcat(topic="refused"))
        self.assertEqual((letter["index"], letter["items"]), (334, [{"item": "tea", "count": 333}]))
        metrics = ["curl", "--noproxy", "*", f"{cluster.http[1]}/metrics"]
        until(lambda: re.search(r"^lovebird_feed_dead_letters.* 1$", run(*metrics), re.MULTILINE))
