"""The certificates of a test, made by the commands of docs/etcd.md."""

import ssl

import processes


class Certificates:
    def __init__(self, kv_service, directory):
        self.directory = directory
        self.admin = directory / "admin"
        client = directory / "kube-apiserver"
        self.ca, self.client_certificate, self.client_key = (
            client / name for name in ("ca.pem", "client.pem", "client.key")
        )
        processes.run([kv_service, "cert", "cluster", "--dir", directory, "1=127.0.0.1", "2=127.0.0.1", "3=127.0.0.1"])
        processes.run([kv_service, "cert", "client", "kube-apiserver", "--ca", directory / "ca", "--dir", client])

    def node(self, node_id):
        return self.directory / f"node-{node_id}"

    def client_context(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        context.load_cert_chain(self.client_certificate, self.client_key)
        return context
