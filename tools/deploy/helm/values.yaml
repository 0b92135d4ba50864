# Required: an image built from ../container/Containerfile, in a registry that your nodes reach.
image: ""
imagePullSecrets: []

# StatefulSet: `replicas` nodes form a cluster and share all targets. Each has a volume for its log.
# DaemonSet: one agent on each host scrapes that host's pods. Its log lasts as long as its pod.
kind: StatefulSet
replicas: 3
storage:
  size: 10Gi
  className: ""
  # Beyond this the oldest unsent samples are deleted. Keep it below `size`.
  retention: 8GB

# The configuration file. Running pods take up a change by themselves.
config:
  global:
    scrape_interval: 30s
  # Required: at least one endpoint, such as {url: "https://receiver.example/api/v1/write"}.
  remote_write: []
  # In a DaemonSet every agent scrapes these, unless their discovery has `own_node: true`.
  scrape_configs: []

# Jobs that are added to `config`.
jobs:
  # Pods with the annotation prometheus.io/scrape: "true", which include the agents.
  pods: true
  # Each kubelet and its cAdvisor.
  kubelets: true
  # Set this where kubelets sign their own certificates, as they do with kubeadm's defaults.
  kubeletsSkipVerify: false
  # The Prometheus Operator's ServiceMonitor, PodMonitor, Probe and ScrapeConfig objects.
  monitors: false

rbac:
  create: true
  # Lets the agent read Secrets and ConfigMaps in all namespaces, for monitors that refer to them.
  readSecrets: false

cluster:
  # A Secret whose `key` holds the output of `openssl rand -base64 32`. Without it, a key is made at
  # installation. Set it if you use `helm template`, which would make another key each time.
  keySecret: ""
  domain: cluster.local
  # "[::]" where pods have IPv6 addresses.
  listenHost: 0.0.0.0

# Secrets that are mounted at /etc/ringscrape-secrets/NAME, for passwords and certificates.
secrets: []
extraArgs: []
# HTTPS if `extraArgs` gives a --web.config.file with TLS.
probeScheme: HTTP

# Scrape threads. Without the flag there would be one for each core of the host.
shards: 2
# The agent finds its memory limit by itself, and fails the largest scrapes to stay below it.
resources:
  requests: {cpu: 200m, memory: 256Mi}
  limits: {memory: 2Gi}
# The default profile forbids io_uring, so the agent uses epoll.
seccompProfile: {type: RuntimeDefault}
nodeSelector: {kubernetes.io/os: linux}
tolerations: []
