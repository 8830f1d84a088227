"""The files that lock a node's client ports, and what a client needs to get in."""

import ssl

import trustme

SECRETS = {role: f"s3cr3t-0123456789-{role}" for role in ("monitor", "read", "write", "admin")}
WRONG = "s3cr3t-0123456789-wrong"
ANY_SECRET = "s3cr3t"  # noqa: S105


def bearer(role):
    return {"Authorization": f"Bearer {SECRETS[role]}"}


class ClientSecrets:
    """A token `ROLE-app` for each role, and a certificate for these names."""

    def __init__(self, directory, *names):
        self.tokens, self.cert, self.key = (directory / name for name in ("tokens", "tls.crt", "tls.key"))
        self.token_flags = ["--tokens", str(self.tokens)]
        self.tls_flags = ["--tls-cert", str(self.cert), "--tls-key", str(self.key)]
        self.tls_settings = {"tls_cert": str(self.cert), "tls_key": str(self.key)}
        self.names = names or ("127.0.0.1",)
        self.ca = trustme.CA()
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.ca.configure_trust(self.context)
        self.write_tokens(*SECRETS.items())
        self.renew()

    def write_tokens(self, *pairs):
        self.tokens.write_text("".join(f"{role}-app {role} {secret}\n" for role, secret in pairs))

    def renew(self, **options):
        issued = self.ca.create_child_ca().issue_cert(*self.names, **options)
        self.cert.write_bytes(b"".join(pem.bytes() for pem in issued.cert_chain_pems))
        self.key.write_bytes(issued.private_key_pem.bytes())

    def equip(self, cluster, secret):
        """Make the further requests of a `Cluster` use TLS and this secret."""
        cluster.tls = self.context
        cluster.session.headers["Authorization"] = f"Bearer {secret}"
