"""Connection strings and certificates mean to a source what they mean to psql. The guide lists where it is stricter."""

import unittest

from harness.ports import HOST, port_of
from harness.postgres import Postgres
from harness.processes import attempt
from harness.waiting import until

from .cluster import SourceCluster

# `make NAME SUBJECT ISSUER [EXTENSION …]` makes NAME.crt. With the issuer NAME, it is self-signed. Without extensions,
# it has version 1. The variables `key` and `options` hold for one call. `send NAME …` adds to the server's chain.
TOOLS = r"""
    make() {
        name=$1 subject=$2 issuer=$3; shift 3
        [ -f $name.key ] || openssl genpkey ${key:--algorithm EC -pkeyopt group:P-256} -out $name.key
        openssl req -new -key $name.key -subj "/CN=$subject" -out request
        signer="-CA $issuer.crt -CAkey $issuer.key"
        [ $issuer != $name ] || signer="-key $name.key"
        printf '%s\n' "$@" >extensions
        openssl x509 -req -in request $signer ${1:+-extfile extensions} ${options:-} -out $name.crt
        key= options=
    }
    send() { for name; do cat $name.crt >>server.crt; done; }
    ca=basicConstraints=critical,CA:TRUE end=basicConstraints=CA:FALSE host=subjectAltName=DNS:db.shop.test
    rsa='-algorithm RSA' expired='-days -1' pss='-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen'
    long_serial='-set_serial 0x7f0102030405060708090a0b0c0d0e0f101112131415'
"""
NAME = "db.shop.test"
UUID = "2.25.329800735698586629295641978511506172918"


def root(extensions="$ca", before=""):
    return f"{before}\nmake root root root {extensions}\n"


def middle(extensions="$ca", before=""):
    return f"{before}\nmake middle middle root {extensions}\n"


def leaf(extensions="$end $host", before="", subject=NAME, issuer="root"):
    return f"{before}\nmake server {subject} {issuer} {extensions}\n"


def constrained(constraint):
    return f"$ca 'nameConstraints=critical,{constraint}'"


# Each of these is tried with a leaf of version 1 and with one of version 3. `LEAF` makes it below the issuer `middle`.
BELOW = "LEAF; send middle"
DIRECT = "cp root.crt middle.crt; cp root.key middle.key; LEAF"
ACCEPTED_CHAINS = {
    "an intermediate": root() + middle() + BELOW,
    "the root is sent too": root() + middle() + f"{BELOW} root",
    "the intermediate is only in sslrootcert": root() + middle() + "LEAF; cat middle.crt >>root.crt",
    "a root of version 1": root("") + DIRECT,
    "a root that has only a key usage": root("keyUsage=keyCertSign") + DIRECT,
    "a root that has signed itself with SHA-1": root(before="key=$rsa options=-sha1") + DIRECT,
    "a path as long as allowed": root("$ca,pathlen:1") + middle("$ca,pathlen:0") + BELOW,
    "an expired root before its renewal": root(before="options=$expired")
    + f"mv root.crt old.crt; {root()}{DIRECT}; cat root.crt >>old.crt; mv old.crt root.crt",
    "an expired intermediate before its renewal": root()
    + middle(before="options=$expired")
    + f"mv middle.crt old.crt; {middle()}LEAF; send old middle",
    "long serials": root(before="options=$long_serial") + middle(before="options=$long_serial") + BELOW,
    "a critical policy": root() + middle("$ca certificatePolicies=critical,1.2.3") + BELOW,
    "a permitted domain": root() + middle(constrained("permitted;DNS:shop.test")) + BELOW,
    "a root's permitted subdomains": root(constrained("permitted;DNS:.SHOP.test")) + DIRECT,
    "another excluded domain": root() + middle(constrained("excluded;DNS:hop.test")) + BELOW,
    "a constraint on another kind": root() + middle(constrained("permitted;email:shop.test")) + BELOW,
}
REFUSED_CHAINS = {
    "a missing intermediate": root() + middle() + "LEAF",
    "only the intermediate is trusted": root() + middle() + f"{BELOW}; cp middle.crt root.crt",
    "another root of that name": root() + f"{DIRECT}; send root; rm root.key; {root()}",
    "an expired root": root(before="options=$expired") + DIRECT,
    "an expired intermediate": root() + middle(before="options=$expired") + BELOW,
    "a root that is no authority": root("$end") + DIRECT,
    "a root of version 3 that does not say what it is": root("subjectAltName=DNS:root") + DIRECT,
    "a root that may not sign": root("$ca keyUsage=digitalSignature") + DIRECT,
    "a root for clients": root("$ca extendedKeyUsage=clientAuth") + DIRECT,
    "a root with an unknown critical extension": root("$ca 1.2.3.4=critical,DER:0500") + DIRECT,
    "an intermediate that is no authority": root() + middle("$end") + BELOW,
    "an intermediate of version 1": root() + middle("") + BELOW,
    "an intermediate that has only a key usage": root() + middle("keyUsage=keyCertSign") + BELOW,
    "an intermediate that may not sign": root() + middle("$ca keyUsage=cRLSign") + BELOW,
    "an intermediate for clients": root() + middle("$ca extendedKeyUsage=clientAuth") + BELOW,
    "a path that is too long": root("$ca,pathlen:0") + middle() + BELOW,
    "another permitted domain": root() + middle(constrained("permitted;DNS:hop.test")) + BELOW,
    "a root's excluded domain": root(constrained("excluded;DNS:shop.test")) + middle() + BELOW,
}

OWN = "cp server.crt root.crt"
NETWORK = constrained("permitted;IP:127.0.0.0/255.0.0.0")
ACCEPTED_LEAVES = {
    "self-signed": leaf(issuer="server") + OWN,
    "self-signed, of version 1": leaf("", issuer="server") + OWN,
    "self-signed with SHA-1": leaf(before="key=$rsa options=-sha1", issuer="server") + OWN,
    "an authority": root() + leaf("$ca $host"),
    "unknown extensions": root(f"$ca {UUID}=DER:0500") + leaf("$host 1.2.3=DER:0500 1.2.3.4=DER:0500"),
    "an unknown purpose": root() + leaf(f"$host extendedKeyUsage={UUID},serverAuth"),
    "a long serial": root() + leaf(before="options=$long_serial"),
    "the long serial of its root": root(before="options=$long_serial")
    + leaf("$host authorityKeyIdentifier=keyid,issuer:always"),
    "a list of revocations": root("$ca crlDistributionPoints=URI:http://shop.test/root.crl")
    + leaf("$host crlDistributionPoints=URI:http://shop.test/a.crl,URI:ldap:///CN=root"),
    "the name of its root": f"make root {NAME} root $ca" + leaf(),
    "a wildcard": root() + leaf("'subjectAltName=DNS:*.shop.test'", subject="other"),
    "capital letters": root() + leaf("subjectAltName=DNS:DB.Shop.Test", subject="other"),
    "a common name beside an address": root() + leaf("subjectAltName=IP:127.0.0.9"),
    "for servers and clients": root()
    + leaf("$host extendedKeyUsage=clientAuth,serverAuth nsCertType=server"),
    "Ed25519": root(before="key='-algorithm ED25519'") + leaf(before="key='-algorithm ED25519'"),
    "P-384": root(before="key='-algorithm EC -pkeyopt group:P-384'") + leaf(before="options=-sha384"),
    "ECDSA with SHA-512": root() + leaf(before="options=-sha512"),
    "P-521": root() + leaf(before="key='-algorithm EC -pkeyopt group:P-521'"),
    "RSA-PSS": root(before="key=$rsa") + leaf(before='options="$pss:digest"'),
}
REFUSED_LEAVES = {
    "expired": root() + leaf(before="options=$expired"),
    "trusted itself, but not its root": root() + leaf() + OWN,
    "self-signed, and its renewal is trusted": leaf(issuer="server") + OWN + leaf(issuer="server"),
    "version 1 with the name of its root": f"make root {NAME} root $ca" + leaf(""),
    "a common name beside another DNS name": root() + leaf("subjectAltName=DNS:other"),
    "a second common name": root() + leaf("", subject=f"other/CN={NAME}"),
    "a wildcard for two labels": root() + leaf("'subjectAltName=DNS:*.test'"),
    "a wildcard for a part of a label": root() + leaf("'subjectAltName=DNS:d*.shop.test'"),
    "for clients": root() + leaf("$host extendedKeyUsage=clientAuth"),
    "for any purpose": root() + leaf("$host extendedKeyUsage=anyExtendedKeyUsage"),
    "for Netscape's clients": root() + leaf("$host nsCertType=client"),
    "a key that only signs certificates": root() + leaf("$host keyUsage=keyCertSign"),
    "an unknown critical extension": root() + leaf("$host 1.2.3.4=critical,DER:0500"),
    "a critical extension with a long name": root() + leaf(f"$host {UUID}=critical,DER:0500"),
    "a further name that is not permitted": root(constrained("permitted;DNS:shop.test"))
    + leaf("$host,DNS:a.test"),
    "an address that is not permitted": root(NETWORK) + leaf("$host,IP:10.0.0.1"),
}
# The host is an address.
ACCEPTED_ADDRESSES = {
    "an address": root() + leaf(f"subjectAltName=IP:{HOST}"),
    "a permitted address": root(NETWORK) + leaf(f"subjectAltName=IP:{HOST}"),
    "an address as a DNS name": root() + leaf(f"subjectAltName=DNS:{HOST},IP:127.0.0.9"),
    "an address as the common name": root() + leaf(subject=HOST),
}
REFUSED_ADDRESSES = {
    "only a DNS name": root() + leaf(),
    "a common name beside another address": root() + leaf("subjectAltName=IP:127.0.0.9", subject=HOST),
}
# OpenSSL parses these extensions in each certificate. PostgreSQL itself does not load a leaf with one of them.
MALFORMED = {
    "key usage": "keyUsage=DER:0500",
    "extended key usage": "extendedKeyUsage=DER:0500",
    "Netscape type": "nsCertType=DER:0500",
    "alternative name": "subjectAltName=DER:0500",
    "name constraints": "nameConstraints=DER:0500",
    "name constraints with a field twice": "nameConstraints=DER:300ea1053003820161a1053003820161",
    "key identifier": "subjectKeyIdentifier=DER:020100 authorityKeyIdentifier=none",
    "identifier of the issuer's key": "authorityKeyIdentifier=DER:020100",
    "distribution points": "crlDistributionPoints=DER:0500",
    "an empty distribution point": "crlDistributionPoints=DER:30023000",
    "a distribution point with a field twice": "crlDistributionPoints=DER:3010300ea005a003860161a005a003860161",
}
# psql accepts these.
STRICTER = {
    "Ed448": root(before="key='-algorithm ED448'") + leaf(),
    "RSA-PSS with a long salt": root(before="key=$rsa") + leaf(before='options="$pss:max"'),
    "a name with a long identifier": root() + leaf(f"'subjectAltName=DNS:{NAME},RID:{UUID}'"),
    "a constraint on mail": root(constrained("permitted;email:shop.test"))
    + leaf("$host,email:ada@shop.test"),
    "an issuer in other letters": root() + leaf("") + "make root ROOT root $ca",
}


class LikePsql(unittest.TestCase):
    def setUp(self):
        self.postgres = self.enterContext(Postgres())

    def ask_psql(self, url):
        """Returns the user and the database of the login, or nothing."""
        query = "SELECT session_user, current_database()"
        return attempt(self.postgres.programs / "psql", "-XAtw", url, "-c", query).stdout.strip()

    def ask_source(self, url):
        """Returns the source's error, and keeps its log. If the error is about its missing table, it has logged in."""
        with (
            SourceCluster("pgbench", f"--postgres={url}", "--election-ms=300", size=1)
            .start()
            .ready() as cluster
        ):
            error = cluster.feed("accounts", lambda row: row["state"] == "failing")["last_error"]
            self.log = cluster.log(1).read_text()
            return error


class Certificates(LikePsql):
    def serve(self, recipe):
        self.postgres.shell(
            f"rm -rf case; mkdir case; cd case; {TOOLS}\n{recipe}\ncp server.crt server.key ../data"
        )
        # A session that has the new number also has the new certificate.
        self.number = getattr(self, "number", 0) + 1
        self.postgres.configure("ssl=on", f"test.number={self.number}")
        self.postgres.sql("SELECT pg_reload_conf()")
        shown = "SELECT current_setting('test.number', true)"
        until("PostgreSQL has reloaded", lambda: self.postgres.sql(shown) == str(self.number))
        self.assertNotIn("not reloaded", self.postgres.log.read_text())

    def url(self, mode="verify-full", host=NAME):
        url = f"{self.postgres.url.replace(HOST, host)}?hostaddr={HOST}&sslmode={mode}"
        return f"{url}&sslrootcert={self.postgres.folder}/case/root.crt"

    def assert_decisions(self, cases, *, psql, source, host=NAME, refusal="(?i)certificate|handshake"):
        url = self.url(host=host)
        for name, recipe in cases.items():
            with self.subTest(name):
                self.serve(recipe)
                self.assertEqual(bool(self.ask_psql(url)), psql, "psql")
                error = self.ask_source(url)
                self.assertRegex(error, "has no table" if source else refusal)

    def with_each_leaf(self, chains):
        leaves = {"1": leaf("", issuer="middle").strip(), "3": leaf(issuer="middle").strip()}
        return {
            f"{name}, version {version}": recipe.replace("LEAF", command)
            for name, recipe in chains.items()
            for version, command in leaves.items()
        }

    def test_both_accept(self):
        self.assert_decisions(self.with_each_leaf(ACCEPTED_CHAINS) | ACCEPTED_LEAVES, psql=True, source=True)
        self.assert_decisions(ACCEPTED_ADDRESSES, psql=True, source=True, host=HOST)

    def test_both_refuse(self):
        self.assert_decisions(self.with_each_leaf(REFUSED_CHAINS) | REFUSED_LEAVES, psql=False, source=False)
        self.assert_decisions(REFUSED_ADDRESSES, psql=False, source=False, host=HOST)

    def test_both_refuse_a_malformed_extension(self):
        chain = root() + middle() + leaf(issuer="middle")
        middles = {name: chain + middle(f"$ca {it}") + "send middle" for name, it in MALFORMED.items()}
        self.assert_decisions(middles, psql=False, source=False, refusal="number 2 in the server's file")
        roots = {name: chain + "send middle" + root(f"$ca {it}") for name, it in MALFORMED.items()}
        self.assert_decisions(roots, psql=False, source=False, refusal="number 1 in sslrootcert")

    def test_a_malformed_root_beside_the_right_one_gets_a_warning(self):
        other = f"make other other other $ca {MALFORMED['distribution points']}; cat other.crt >>root.crt"
        self.assert_decisions({"two roots": root() + leaf() + other}, psql=True, source=True)
        self.assertEqual(self.log.count("root.crt is malformed"), 1)
        self.assertIn("the certificate number 2 in", self.log)

    def test_prefer_sends_no_plain_text_to_a_server_that_an_earlier_release_has_trusted(self):
        self.postgres.configure("log_connections=on")
        cases = self.with_each_leaf({"an intermediate": REFUSED_CHAINS["only the intermediate is trusted"]})
        cases["an unknown critical extension"] = root("$ca 1.2.3.4=critical,DER:0500") + leaf()
        cases["an expired root"] = root(before="options=$expired") + leaf()
        cases["a root that is no authority"] = root("$end") + leaf()
        cases["a key that only signs certificates"] = REFUSED_LEAVES["a key that only signs certificates"]
        cases["a renewal"] = leaf("$ca", issuer="server") + OWN + leaf("$ca", issuer="server")
        for name, recipe in cases.items():
            with self.subTest(name):
                self.serve(recipe)
                earlier = len(self.postgres.log.read_text())
                self.assertIn("does not fall back to plain text", self.ask_source(self.url("prefer")))
                self.assertNotIn("connection authorized", self.postgres.log.read_text()[earlier:])

    def test_prefer_falls_back_if_no_release_has_trusted_the_server(self):
        names = ["a missing intermediate", "another root of that name", "an expired intermediate"]
        cases = self.with_each_leaf({name: REFUSED_CHAINS[name] for name in names})
        for name, recipe in (cases | {"expired": REFUSED_LEAVES["expired"]}).items():
            with self.subTest(name):
                self.serve(recipe)
                self.assertTrue(self.ask_psql(self.url("prefer")))
                self.assertIn("has no table", self.ask_source(self.url("prefer")))
                self.assertIn("is in plain text", self.log)

    def test_only_the_source_refuses(self):
        self.assert_decisions(STRICTER, psql=True, source=False)


class ConnectionStrings(LikePsql):
    def setUp(self):
        super().setUp()
        self.postgres.sql("""CREATE ROLE "ada@corp" LOGIN PASSWORD 'a@b/c?d&e '' f'""")
        self.postgres.sql('CREATE DATABASE "my shop"')
        self.postgres.configure("log_connections=on")
        self.postgres.stop()
        self.postgres.shell(
            r"printf 'host all test all trust\nhost all all all scram-sha-256\n' >data/pg_hba.conf"
        )
        self.postgres.start()
        self.port = self.postgres.port
        self.closed = port_of(self.postgres.ports.reserve())

    def test_both_log_in_as_the_same_user_at_the_same_database(self):
        server = f"{HOST}:{self.port}"
        password = "a%40b%2Fc%3Fd%26e%20'%20f"
        for url in [
            f"postgresql://test@{server}/my%20shop",
            f"postgres://ada%40corp:{password}@{server}/postgres",
            f"postgres://{server}/postgres?user=ada@corp&password={password}",
            f"postgres:///postgres?host={HOST}&port={self.port}&password={password}&user=ada@corp",
            f"postgres://test@{server}/postgres?application_name=me@corp",
            f"postgres://nobody@{HOST}:{self.closed}/nothing?user=test&port={self.port}&dbname=my%20shop",
            f"postgres://test@{HOST}:{self.closed},{server}/postgres",
            f"postgres://test@/postgres?host={HOST},{HOST}&port={self.closed},{self.port}",
            f"postgres://test@{NAME}:{self.port}/postgres?hostaddr={HOST}",
            f"postgres://test@{server}/postgres?sslmode=require&sslmode=disable",
            f"postgres://test@{server}/postgres?target_session_attrs=primary&gssencmode=disable",
            f"host={HOST} port = {self.port} user=test dbname='my shop'",
            rf"host={HOST} port={self.port} user=ada@corp password='a@b/c?d&e \' f' dbname=my\ shop",
        ]:
            with self.subTest(url):
                user, database = self.ask_psql(url).split("|")
                earlier = len(self.postgres.log.read_text())
                self.assertIn(f"the database {database} has no table", self.ask_source(url))
                self.assertIn(f"authorized: user={user} ", self.postgres.log.read_text()[earlier:])

    def test_both_refuse(self):
        url = self.postgres.url
        for refused in [
            f"{url}?sslmode=require",
            f"{url}?ssl=true",
            f"{url}?sslmode=disable&sslmode=verify-full",
            f"{url}?sslmode=on",
            f"{url}?colour=red",
            f"{url}?port={self.closed}",
            f"{url}?port={self.port},{self.port}",
            f"{url}?user=ada@corp&password=wrong",
            f"{url}?channel_binding=require",
            f"{url}?target_session_attrs=standby",
            f"host={HOST} port={self.port} user=test dbname='postgres",
        ]:
            with self.subTest(refused):
                self.assertEqual(self.ask_psql(refused), "")
                self.assertRegex(
                    self.ask_source(refused),
                    "invalid connection string|cannot connect|one port for each host",
                )
