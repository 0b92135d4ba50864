{{/* The jobs that `jobs` in the values switches on. */}}

{{- define "ringscrape.jobs" -}}
{{- $ownNode := eq .Values.kind "DaemonSet" }}
{{- $account := include "ringscrape.accountFolder" . }}
jobs:
{{- if .Values.jobs.pods }}
- job_name: pods
  kubernetes_sd_configs:
  - role: pod
    own_node: {{ $ownNode }}
    {{- if .Values.rbac.namespaces }}
    namespaces: {{ include "ringscrape.namespaces" . }}
    {{- end }}
  relabel_configs:
  - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape], regex: 'true', action: keep}
  - {source_labels: [__meta_kubernetes_pod_phase], regex: Pending|Succeeded|Failed, action: drop}
  - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme], regex: '(https?)', target_label: __scheme__}
  - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path], regex: (.+), target_label: __metrics_path__}
  - source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port]
    regex: '([^:]+);(\d+)'
    replacement: $1:$2
    target_label: __address__
  - source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port]
    regex: '(.*:.*);(\d+)'
    replacement: '[$1]:$2'
    target_label: __address__
  - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
  - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
{{- end }}

{{- if and .Values.jobs.kubelets (not .Values.rbac.namespaces) }}
{{- $isPlain := eq .Values.jobs.kubeletLabels "plain" }}
{{- $paths := dict "kubelet" "/metrics" "cadvisor" "/metrics/cadvisor" }}
{{- if not $isPlain }}
{{- $_ := set $paths "probes" "/metrics/probes" }}
{{- end }}
{{- range $job, $path := $paths }}
- job_name: {{ $job }}
  kubernetes_sd_configs: [{role: node, own_node: {{ $ownNode }}}]
  scheme: https
  metrics_path: {{ $path }}
  authorization: {credentials_file: {{ $account }}/token}
  tls_config:
    ca_file: {{ $account }}/ca.crt
    insecure_skip_verify: {{ $.Values.jobs.kubeletsSkipVerify }}
  {{- if not $isPlain }}
  # Some of a kubelet's series have a `node` label of their own.
  honor_labels: true
  # cAdvisor's samples have timestamps. Without this, an ended container would count for 5 minutes.
  track_timestamps_staleness: {{ eq $job "cadvisor" }}
  relabel_configs:
  - {target_label: job, replacement: kubelet}
  - {source_labels: [__address__], target_label: instance}
  - {source_labels: [__metrics_path__], target_label: metrics_path}
  - {source_labels: [__meta_kubernetes_node_name], target_label: node}
  {{- end }}
{{- end }}
{{- end }}

{{- if and .Values.jobs.apiServer (not $ownNode) (not .Values.rbac.namespaces) }}
- job_name: apiserver
  kubernetes_sd_configs:
  - role: endpointslice
    namespaces: {names: [default]}
  scheme: https
  authorization: {credentials_file: {{ $account }}/token}
  tls_config: {ca_file: {{ $account }}/ca.crt, server_name: kubernetes}
  relabel_configs:
  - source_labels: [__meta_kubernetes_service_name, __meta_kubernetes_endpointslice_port_name]
    regex: kubernetes;https
    action: keep
  - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
  - {source_labels: [__meta_kubernetes_service_name], target_label: service}
  - {source_labels: [__meta_kubernetes_endpointslice_port_name], target_label: endpoint}
{{- end }}
{{- end }}

{{/* Gives the targets of a discovery or of a scrape class the labels of their nodes. */}}
{{- define "ringscrape.attachNode" -}}
{{- $_ := set . "attach_metadata" (merge (dict "node" true) (.attach_metadata | default dict)) }}
{{- end }}

{{/* Puts a rule before those of a job or of a scrape class, so that they may set another zone. */}}
{{- define "ringscrape.addZoneRule" -}}
{{- $source := list "__meta_kubernetes_node_label_topology_kubernetes_io_zone" }}
{{- $rule := dict "source_labels" $source "regex" "(.+)" "target_label" "__zone__" }}
{{- $_ := set . "relabel_configs" (prepend (.relabel_configs | default list) $rule) }}
{{- end }}
