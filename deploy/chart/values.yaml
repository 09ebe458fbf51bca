# docs/kubernetes.md has the commands. NAME stands for the name of the release.

# The image that the Dockerfile builds. No registry has it, so push it to yours, or load it into your machines.
image: quorate:latest
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes. Nodes join and leave by themselves when it changes. 0 stops all nodes, and removes no member.
replicas: 3

# The engine of a new or restored cluster: raft, paxos or quepaxa. 'kv-service engine switch' changes a running cluster.
engine: raft

# Further flags of 'kv-service node', for example [--quota-mb=2048, --log-format=json].
extraArgs: []

# etcd's v3 API, on the pods and on the Service NAME.
etcd:
  enabled: false
  port: 2379

# The volume of each node. Kubernetes allows no change of these values after the installation.
storage:
  size: 8Gi
  # Empty for the default class.
  className: ""

# A node derives its own memory limits from the container's limit.
resources:
  requests: {cpu: 100m, memory: 512Mi}
  limits: {memory: 2Gi}

# All nodes share one certificate, which is also an admin's client certificate.
#
# By default the chart makes an authority in the Secret NAME-ca, and the certificate in the Secret NAME-tls. Both last ten years,
# and upgrades keep them. To get a new certificate, delete NAME-tls and upgrade. 'helm template', which Argo CD uses, cannot read
# Secrets and makes a new authority each time, so choose cert-manager or an existing Secret there.
tls:
  # Further DNS names under which clients reach the nodes.
  extraNames: []
  # A Secret with ca.crt, tls.crt and tls.key. Its certificate needs the usages serverAuth and clientAuth, and the names
  # *.NAME-pods.NAMESPACE.svc, NAME.NAMESPACE.svc and localhost. Its authority should sign only the nodes and their clients.
  existingSecret: ""
  certManager:
    # cert-manager makes an authority for this release alone, in the Issuer NAME. Request the certificates of clients from it.
    enabled: false
    # An Issuer in this namespace to use instead, for example {name: quorate-ca}. It must provide ca.crt.
    issuerRef: {}
    # Every holder of a certificate from the nodes' authority has full access. So any other kind of issuer, such as a
    # ClusterIssuer, needs this confirmation.
    trustAllCertificatesOfIssuer: false

# Only the nodes reach each other's UDP port. The policy has an effect only if the network plugin enforces it.
networkPolicy:
  enabled: true
  # The sources that may reach the client ports besides the release's own pods, for example [{podSelector: {}}] for this
  # namespace. Include Prometheus. An empty list allows all sources.
  clients: []

clusterDomain: cluster.local

# The Deployment NAME-backup saves backups on the claim NAME-backups. Helm never deletes that claim.
backup:
  enabled: false
  every: 1h
  keep: 24
  storage:
    size: 32Gi
    className: ""

# While `file` is set, no node runs, and a Job restores that backup into a new claim for pod 0. Delete the claims of all nodes first.
# Helm leaves a failed Job of `restore` or `recover` behind. Read its log, and delete it, because it keeps its claim in use.
restore:
  # The path of the backup within the claim.
  file: ""
  # Empty for NAME-backups.
  claim: ""

# While `pod` is set, no node runs, and a Job runs 'kv-service recover' on the volume of that pod.
recover:
  pod: ""
  # Without this value, the Job only shows what the volume contains.
  confirm: false
  # A log with holes needs one of these two: drop the entries from the first hole on, or apply them.
  stopAtHole: false
  skipHoles: false

# Objects for the Prometheus Operator.
prometheus:
  podMonitor: false
  # The rules of alerts.yml. They cover all releases, so one release with rules is enough.
  rules: false
  # The labels by which your Prometheus selects both objects.
  labels: {}

# With `preferred`, nodes share a machine if they must. With `required`, such a node stays pending.
antiAffinity:
  mode: preferred
  topologyKey: kubernetes.io/hostname

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# The image runs with any user id. On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
