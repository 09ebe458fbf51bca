"""Renders the chart with combinations of values, and lets the apiserver judge the objects without creating them."""

import itertools
import json
import re
import subprocess
import textwrap

from checks import Failure, expect, expect_equal
from page import ROOT
from release import Namespace

CERTIFICATES = ("", "tls.existingSecret=mine", "tls.certManager.enabled=true", "tls.certManager.issuerRef.name=mine")
JOBS = (
    "",
    "restore.file=a.snap",
    "restore.file=a.snap,restore.claim=old",
    "recover.pod=quorate-1,recover.confirm=true",
)
# These values do not depend on each other, so they are either all set or all unset.
OPTIONS = (
    "engine=quepaxa,replicas=5,extraArgs={--quota-mb=64},etcd.enabled=true,etcd.port=12379,storage.className=fast,"
    "tls.extraNames={kv.example},clusterDomain=example,backup.enabled=true,recover.stopAtHole=true,prometheus.podMonitor=true,"
    "prometheus.rules=true,prometheus.labels.team=a,antiAffinity.mode=required,nodeSelector.disk=ssd,tolerations[0].operator=Exists,"
    "priorityClassName=high,podAnnotations.a=b,imagePullSecrets[0].name=registry,resources.limits=null,"
    "networkPolicy.clients[0].podSelector.matchLabels.app=web,"
    "podSecurityContext.runAsUser=null,podSecurityContext.runAsGroup=null,podSecurityContext.fsGroup=null"
)
REJECTED = {
    "engine=zab": "engine",
    "replica=5": "replica",
    "tls.certManager.issuerRef.kind=ClusterIssuer,tls.certManager.issuerRef.name=shared": "full access",
    "recover.confirm=true": "without recover.pod",
    "restore.file=a.snap,recover.pod=quorate-1": "choose one",
    "tls.existingSecret=mine,tls.certManager.issuerRef.name=mine": "choose one",
}
# The test defines these kinds without their schemas.
KINDS = {
    "Certificate": "cert-manager.io",
    "Issuer": "cert-manager.io",
    "PodMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}
CREATE = "kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename=-"


def define_kinds(namespace):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind, group in KINDS.items():
        plural = f"{kind.lower()}s"
        version = {"name": "v1", "served": True, "storage": True, "schema": schema}
        specification = {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [version],
        }
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": specification}
        namespace.api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    namespace.shell("kubectl wait --for=condition=Established crd --all")


def template(*values):
    return "helm template quorate deploy/chart" + "".join(f" --set '{value}'" for value in values if value)


def every_combination_is_accepted(machine):
    namespace = Namespace(machine, "values")
    define_kinds(namespace)
    namespace.shell("helm lint --strict deploy/chart")
    for values in itertools.product(CERTIFICATES, JOBS, ("", OPTIONS)):
        namespace.shell(f"{template(*values)} | {CREATE}")
    for values, reason in REJECTED.items():
        try:
            namespace.shell(template(values))
            raise Failure(f"the chart accepts {values}")
        except subprocess.CalledProcessError as error:
            expect(reason in error.output, f"an error with '{reason}'", error.output)

    def rules(source):
        return json.loads(namespace.shell(f"{source} 2>/dev/null | {CREATE} --output=json"))["spec"]

    header = "apiVersion: monitoring.coreos.com/v1\nkind: PrometheusRule\nmetadata: {name: alerts}\nspec:\n"
    alerts = machine.write("alerts.yml", header + textwrap.indent((ROOT / "deploy/alerts.yml").read_text(), "  "))
    rendered = rules(template("prometheus.rules=true") + " --show-only templates/prometheus.yaml")
    expect_equal(rendered, rules(f"cat '{alerts}'"), "the chart's rules")
    expect((ROOT / "deploy/chart/alerts.yml").samefile(ROOT / "deploy/alerts.yml"), "one file with the rules", "a copy")
    version = re.search('^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
    chart = (ROOT / "deploy/chart/Chart.yaml").read_text()
    expect(f"\nappVersion: {version}\n" in chart, f"the chart to name version {version}", chart)
