"""kubeadm's check of an external etcd."""

import json

import processes
from checks import expect, expect_equal


def preflight_accepts_the_store(cluster):
    kubeadm, certificates = cluster.options.kubernetes / "kubeadm", cluster.certificates
    external = {
        "endpoints": list(cluster.store.urls.values()),
        "caFile": str(certificates.ca),
        "certFile": str(certificates.client_certificate),
        "keyFile": str(certificates.client_key),
    }
    api_version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    # Without a version and an address, kubeadm would look for them on the internet and in the routing table.
    version = processes.run([kubeadm, "version", "--output=short"]).strip().partition("-")[0]
    documents = [
        api_version | {"kind": "ClusterConfiguration", "kubernetesVersion": version, "etcd": {"external": external}},
        api_version | {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "203.0.113.1"}},
    ]
    configuration = cluster.directory / "kubeadm.yaml"
    configuration.write_text("".join(f"---\n{json.dumps(document)}\n" for document in documents))

    # This machine need not be fit for a kubelet, so all errors become warnings, and only those about etcd count.
    # A dry run performs the checks, but pulls no images.
    flags = [f"--config={configuration}", "--dry-run", "--ignore-preflight-errors=all", "--v=1"]
    variables = {"KUBEADM_INIT_DRYRUN_DIR": str(cluster.directory / "data")}
    output = processes.run([kubeadm, "init", "phase", "preflight", *flags], variables=variables)
    expect("validating the external etcd version" in output, "kubeadm to check etcd's version", output[-900:])
    expect_equal([line for line in output.splitlines() if "ExternalEtcd" in line], [], "kubeadm's findings about etcd")
