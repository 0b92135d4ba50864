# values.schema.json refuses values that are not listed here.

# The image, in a registry that your nodes reach. Only the packaged chart of a release has a default.
# Give a text such as REGISTRY/ringscrape:TAG, or these keys. The default tag is the chart's version.
# image: {repository: REGISTRY/ringscrape, tag: "", registry: "", digest: "", pullPolicy: ""}
imagePullPolicy: ""
imagePullSecrets: []

# Objects are named RELEASE, or RELEASE-NAME with `nameOverride` and in a subchart. Choose the names
# at installation: new ones leave the volumes behind.
nameOverride: ""
fullnameOverride: ""
# Labels of all objects and pods.
commonLabels: {}

# StatefulSet: `replicas` nodes form a cluster and share all targets. Each has a volume for its WAL.
# DaemonSet: one agent on each host scrapes that host's pods. Its WAL lasts as long as its pod.
kind: StatefulSet
replicas: 3
# Chooses the number of replicas by CPU use, relative to `resources.requests.cpu`. It needs the
# metrics server. A pod that is removed hands over its targets and its unsent samples.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  targetCPUUtilizationPercentage: 70
  # Above 0, the samples per second for each pod replace CPU, which also rises while a backlog is
  # sent. A custom metrics adapter must serve ringscrape_wanted_samples_per_second for the pods.
  targetSamplesPerSecond: 0
  # More metrics for the HorizontalPodAutoscaler.
  metrics: []
  behavior:
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 120}]

# That of the StatefulSet or DaemonSet, such as {type: OnDelete}.
updateStrategy: {}
podDisruptionBudget:
  enabled: true

storage:
  # false gives a StatefulSet no volumes, so that each WAL lasts as long as its pod.
  persistent: true
  size: 10Gi
  className: ""
  # For a DaemonSet: a folder on each host, in which the WAL outlasts the pod. It must exist and be
  # writable for the pod's user, and the namespace must allow hostPath volumes.
  hostPath: ""
  # Beyond this size, such as 8Gi, the oldest unsent samples are deleted. The default is four
  # fifths of `size`; 0 means no bound.
  retention: ""

# The configuration file. Running pods take up a change by themselves.
config:
  global:
    scrape_interval: 30s
  # Required: at least one endpoint, such as {url: "https://receiver.example/api/v1/write"}.
  remote_write: []
  # In a DaemonSet every agent scrapes these, unless their discovery has `own_node: true`.
  scrape_configs: []
# The file goes into a Secret instead of a ConfigMap if it has a password, token, key, header or
# parameter, or a URL with a user or a query. Set this if it has a secret in another place.
# A change from one to the other restarts the pods.
configInSecret: false
# A ConfigMap of yours whose `ringscrape.yml` replaces `config` and the jobs below.
existingConfigMap: ""

# Jobs that are added to `config`.
jobs:
  # Pods with the annotation prometheus.io/scrape: "true", which include the agents.
  pods: true
  # Each kubelet, its cAdvisor and its probes.
  kubelets: true
  # Set this where kubelets sign their own certificates, as they do with kubeadm's defaults.
  kubeletsSkipVerify: false
  # The API servers. A DaemonSet does not scrape them, because each of its pods would.
  apiServer: true
  # kube-prometheus: the labels that its rules and dashboards select. All of a kubelet's series have
  #   job="kubelet", `metrics_path` and `node`, and `instance` is its address.
  # plain: job="kubelet" or job="cadvisor", `instance` is the node's name, and probes are left out.
  kubeletLabels: kube-prometheus
  # Keys that replace those of the jobs pods, kubelet, cadvisor, probes and apiserver. For example:
  # {cadvisor: {scrape_interval: 10s}}. A `relabel_configs` here replaces the job's own rules.
  settings: {}
  # Rules that run after a job's own: {pods: {relabel_configs: [...], metric_relabel_configs: [...]}}
  extraRules: {}
  # The Prometheus Operator's ServiceMonitor, PodMonitor, Probe and ScrapeConfig objects. The jobs
  # above then leave out the targets that these have. `config.kubernetes_monitors` has more keys.
  monitors: false
  # Objects in the release's namespace and in these may use the service account's token, as the
  # usual monitors of the control plane do. Whoever writes such an object can obtain the token.
  monitorTokenNamespaces: []

serviceAccount:
  create: true
  # The default is the name of the other objects.
  name: ""
  # For a cloud identity.
  annotations: {}

rbac:
  create: true
  # Limits the agent to these namespaces and the release's, with a Role in each instead of a
  # ClusterRole. Kubelets and API servers are then left out. Your own jobs must list `namespaces`.
  namespaces: []
  # Lets the agent read Secrets and ConfigMaps in these namespaces, for monitors that refer to them.
  secretNamespaces: []
  # The same for all namespaces.
  readSecrets: false

cluster:
  # A Secret whose `key` holds the output of `openssl rand -base64 32`. Without it, a key is made at
  # installation. Set it if you use `helm template`, which would make another key each time.
  keySecret: ""
  domain: cluster.local
  # A pod whose address is IPv6 takes 0.0.0.0 as "[::]".
  listenHost: 0.0.0.0
  # A new pod scrapes nothing until it has met another one, or this time has passed. Alone it would
  # scrape every target.
  waitTimeout: 5m
  # Spreads the pods over the zones, and has each scrape the targets of its own zone first. It applies
  # to all jobs with `kubernetes_sd_configs`, and to monitors.
  zoneAware: false

# Who may reach the pods. It takes effect only where the network plugin enforces such policies.
networkPolicy:
  # false leaves the policy out, so that those of the namespace decide. They must let the pods of a
  # StatefulSet reach each other on port 7946, by UDP and TCP.
  enabled: true
  # Closes port 9095 to all but the agents and `from`. `kubectl port-forward` still reaches it.
  closed: false
  # Peers such as {namespaceSelector: {matchLabels: {team: sre}}}. Naming one implies `closed`.
  from: []
  # Peers that may reach only port 9096, which `web.config` and `web.configSecret` open.
  monitoringFrom: []

web:
  # TLS and passwords for port 9095, in Prometheus' web configuration format. It goes into a Secret.
  # Probes and the agents' own metrics then use port 9096, which has neither and serves nothing else.
  config: {}
  # Or a Secret of yours whose `web.yml` holds that file. Its other keys are files beside it.
  configSecret: ""
  # The URL of the pages behind a proxy. Its path goes before all routes, unless `routePrefix` is set.
  externalUrl: ""
  routePrefix: ""
  # Lets the pages show targets' responses, which may hold secrets.
  enableBodies: false
  # Allows `ringscrape cluster forget`.
  enableForget: false
  # Takes remote write at /api/v1/write. Keep each sender with one pod: NAME-0.NAME-cluster:9095.
  enableRemoteWriteReceiver: false
  # The header by which such a sender may choose its tenant, such as X-Scope-OrgID.
  tenantHeader: ""

# The API and the pages.
service:
  # The default is ClusterIP.
  type: ""
  annotations: {}
# The pages have no password unless `web` gives one. With a closed port, name the ingress
# controller in `networkPolicy.from`. With TLS, most controllers need an annotation to use HTTPS.
ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts: []
  # The default is the path before all routes.
  path: ""
  tls: []

# For the Prometheus Operator: the agents' own metrics, and the alerts on them.
serviceMonitor:
  enabled: false
  labels: {}
  # More fields of the endpoint, such as `interval` or `tlsConfig`.
  endpoint: {}
prometheusRule:
  enabled: false
  labels: {}
  # The names of alerts to leave out.
  disabled: []
  # The page to which alerts link. The default is /runbooks under `web.externalUrl`, or else under
  # http://127.0.0.1:9095 for `kubectl port-forward`.
  runbookUrl: ""
# A ConfigMap with the dashboard, for Grafana's sidecar. It has the label grafana_dashboard: "1".
dashboard:
  enabled: false
  labels: {}
  annotations: {}

# Secrets that are mounted at /etc/ringscrape-secrets/NAME, for passwords and certificates.
secrets: []
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []
# More objects, each a mapping or a text. They are templates.
extraObjects: []
# HTTPS if `extraArgs` gives a --web.config.file with TLS. It has no effect with `web.config`.
probeScheme: HTTP
# Fields that replace those of the probes, such as {failureThreshold: 30}.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}

# Scrape threads. With null, their number follows the load.
shards: 2
# The agent finds its memory limit by itself, and fails the largest scrapes to stay below it.
resources:
  requests: {cpu: 200m, memory: 256Mi}
  limits: {memory: 2Gi}

podLabels: {}
podAnnotations: {}
# Set the three ids to null where the platform chooses them, as OpenShift does.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
# The default profile forbids io_uring, so the agent uses epoll.
seccompProfile: {type: RuntimeDefault}
# Leaves time to hand over targets and to send what is in the WAL.
terminationGracePeriodSeconds: 90

hostNetwork: false
# With `hostNetwork` the default is ClusterFirstWithHostNet, so that the pods find each other.
dnsPolicy: ""
dnsConfig: {}
priorityClassName: ""
nodeSelector: {kubernetes.io/os: linux}
tolerations: []
affinity: {}
# The default spreads a StatefulSet over hosts.
topologySpreadConstraints: []
