"""kube-controller-manager. No kubelet runs, so the Pods stay pending."""

import json

from checks import expect_equal, wait_for
from manifests import pod_template
from processes import Process

LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"


def start_controller_manager(cluster):
    server = {"server": f"https://127.0.0.1:{cluster.api.port}", "certificate-authority": str(cluster.certificates.ca)}
    configuration = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": cluster.api.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    kubeconfig = cluster.directory / "kubeconfig"
    kubeconfig.write_text(json.dumps(configuration))
    command = [cluster.options.kubernetes / "kube-controller-manager", f"--kubeconfig={kubeconfig}", "--secure-port=0"]
    return Process(command, cluster.directory / "kube-controller-manager.log")


def controllers_create_and_collect_pods(cluster):
    api = cluster.api
    manager = start_controller_manager(cluster)
    first_lease = wait_for("the election of the controller manager", lambda: api.get(LEASE))["spec"]
    namespace = api.create_namespace("controllers")
    deployments = "/apis/apps/v1/namespaces/controllers/deployments"

    def deploy(name, replicas):
        template = pod_template(name)["template"]
        specification = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        api.create(deployments, {"metadata": {"name": name}, "spec": specification})

    def wait_for_pods(count):
        wait_for(f"{count} Pods", lambda: len(api.get(f"{namespace}/pods")["items"]) == count, timeout_s=120)

    deploy("first", 30)
    wait_for_pods(30)
    api.request("PATCH", f"{deployments}/first", {"spec": {"replicas": 10}})
    wait_for_pods(10)
    deploy("second", 5)
    wait_for_pods(15)
    # The garbage collector deletes the ReplicaSet and its Pods.
    api.request("DELETE", f"{deployments}/first")
    wait_for_pods(5)
    api.request("DELETE", namespace)
    wait_for("the deletion of the namespace", lambda: api.get(namespace, status=404), timeout_s=120)
    expect_equal(cluster.store.count("/registry/pods/controllers/"), 0, "the number of stored Pods")
    wait_for("a renewal of the leader's Lease", lambda: api.get(LEASE)["spec"]["renewTime"] > first_lease["renewTime"])
    manager.kill()
