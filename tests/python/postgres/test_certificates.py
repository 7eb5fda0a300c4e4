"""Certificates as PostgreSQL's manual makes them. The source must decide as psql does with the same URL."""

from harness.ports import HOST
from harness.processes import attempt

from .following import Following

# `issue NAME COMMON_NAME ISSUER [OPTION …]` signs a request. Without extensions, OpenSSL 3.0 writes version 1.
RECIPES = """
    request() { openssl req -new -nodes -text -out $1.csr -keyout $1.key -subj /CN=$2; chmod og-rwx $1.key; }
    issue() {
        request $1 $2; name=$1 issuer=$3; shift 3
        openssl x509 -req -in $name.csr -text -CA $issuer.crt -CAkey $issuer.key -CAcreateserial -out $name.crt "$@"
    }
    self_signed() {
        name=$1 subject=/CN=$2; shift 2
        openssl req -new -x509 -nodes -text -out $name.crt -keyout $name.key -subj $subject "$@"
    }
    authority='-extfile /etc/ssl/openssl.cnf -extensions v3_ca'
"""
ROOT = "self_signed root root"
SIGNED = f"{ROOT}; issue server localhost root"
BELOW_MIDDLE = "issue server localhost middle; cat middle.crt >>server.crt"

STREAMS = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_replication USING (pid) WHERE state = 'streaming'"


class Certificates(Following):
    def setUp(self):
        super().setUp()
        self.follow(f"{self.postgres.url}?sslmode=disable")

    def serve(self, recipe, *settings):
        self.cluster.kill()
        self.postgres.configure("ssl=on", *settings)
        self.restart_postgres(f"{RECIPES}{recipe}; cp server.crt server.key data")

    def connect(self, mode, root=None, host="localhost", more=""):
        """Returns whether psql encrypts, as `t` or `f`, or nothing if it fails."""
        url = f"{self.postgres.url.replace(HOST, host)}?sslmode={mode}{more}"
        url += f"&sslrootcert={self.postgres.folder}/{root}.crt" if root else ""
        self.cluster.kill()
        self.cluster.until("the last stream has ended", lambda: not self.sql(STREAMS))
        self.cluster.flags = [f"--postgres={url}"]
        self.cluster.start()
        own = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        return attempt(self.postgres.programs / "psql", "-XAt", url, "-c", own).stdout.strip()

    def assert_streams(self, *arguments, encrypted="t", **options):
        self.assertEqual(self.connect(*arguments, **options), encrypted)
        self.assertEqual(self.cluster.until("the source streams", lambda: self.sql(STREAMS)), encrypted)

    def assert_refuses(self, words, *arguments, **options):
        self.assertEqual(self.connect(*arguments, **options), "")
        self.failure(words)

    def assert_each_mode(self, root):
        self.assert_streams("prefer")
        self.assert_streams("require")
        self.assert_streams("verify-ca", root, host=HOST)
        self.assert_streams("verify-full", root)
        self.assert_refuses("Use a host that the certificate names", "verify-full", root, host=HOST)
        self.assert_refuses("Set sslrootcert", "require", "namesake")
        self.assertNotIn("plain text", self.cluster.log(1).read_text())

    def test_a_self_signed_certificate(self):
        self.serve("self_signed server localhost; self_signed namesake localhost")
        self.assert_each_mode("server")

    def test_a_certificate_from_a_root_with_tls_1_2(self):
        self.serve(f"{SIGNED}; self_signed namesake root", "ssl_max_protocol_version='TLSv1.2'")
        self.assert_each_mode("root")

    def test_a_chain_with_an_intermediate(self):
        self.serve(f"{ROOT}; issue middle middle root $authority; {BELOW_MIDDLE}; self_signed namesake root")
        self.assert_each_mode("root")

    def test_a_login_with_a_certificate(self):
        rules = r"printf 'hostssl all test all cert\nhostnossl all test all trust\n' >data/pg_hba.conf"
        folder = self.postgres.folder
        self.serve(f"{SIGNED}; issue client test root; {rules}", f"ssl_ca_file='{folder}/root.crt'")
        self.assert_streams("require", more=f"&sslcert={folder}/client.crt&sslkey={folder}/client.key")
        self.assert_refuses(
            "not the key", "require", more=f"&sslcert={folder}/client.crt&sslkey={folder}/root.key"
        )

    def test_certificates_that_prove_nothing(self):
        # The status keeps its error through a restart, so each case has other words than the one before.
        chain = f"issue middle middle root $authority; {BELOW_MIDDLE}"
        own = "cp server.crt root.crt"
        limited = "echo basicConstraints=CA:TRUE,pathlen:0 >limit; issue top top root -extfile limit"
        for words, recipe in [
            ("Let an authority", f"{ROOT}; issue middle middle root; {BELOW_MIDDLE}"),
            ("expired", f"{SIGNED} -days -1"),
            ("pathlen allows", f"{limited}; {chain.replace('root', 'top')}; cat top.crt >>server.crt"),
            ("expired", chain.replace("$authority", "$authority -days -1")),
            (
                "nameConstraints",
                f"{ROOT} -addext 'nameConstraints=permitted;DNS:db'; issue server db.test root",
            ),
            ("not valid for name", f"self_signed server localhost -addext subjectAltName=DNS:db; {own}"),
            ("InvalidPurpose", f"self_signed server localhost -addext extendedKeyUsage=clientAuth; {own}"),
        ]:
            self.serve(recipe)
            self.assert_refuses(words, "verify-full", "root")

    def test_plain_text_comes_with_one_warning(self):
        self.assert_streams("prefer", encrypted="f")
        self.serve(f"{SIGNED}; self_signed other other")
        self.assert_streams("prefer", "other", encrypted="f")
        first, second = [
            line for line in self.cluster.log(1).read_text().splitlines() if "plain text" in line
        ]
        self.assertIn("does not support TLS", first)
        self.assertIn("UnknownIssuer", second)
