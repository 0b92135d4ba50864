{{- include "ringscrape.completeValues" . }}
{{- $fullname := include "ringscrape.fullname" . }}
{{- $account := include "ringscrape.serviceAccount" . }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "ringscrape.allLabels" $ }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- end }}
{{- if .Values.rbac.create }}
{{- $role := printf "%s-%s" .Release.Namespace $fullname }}
{{- $secrets := `{apiGroups: [""], resources: [secrets, configmaps], verbs: [get, list, watch]}` }}
{{- $kind := "ClusterRole" }}
{{- $namespaces := list "" }}
{{- if .Values.rbac.namespaces }}
{{- $kind = "Role" }}
{{- $namespaces = (include "ringscrape.namespaces" . | fromJson).names }}
{{- end }}
{{- range $namespace := $namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $role }}
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{ include "ringscrape.allLabels" $ }}
rules:
  - {apiGroups: [""], resources: [pods, services, endpoints], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [list, watch]}
  - {apiGroups: [apps], resources: [replicasets], verbs: [list, watch]}
  - {apiGroups: [batch], resources: [jobs], verbs: [list, watch]}
  {{- if not $namespace }}
  - {apiGroups: [""], resources: [nodes, namespaces], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
  - {nonResourceURLs: [/metrics, /metrics/slis], verbs: [get]}
  {{- end }}
  {{- if include "ringscrape.hasMonitors" $ }}
  - apiGroups: [monitoring.coreos.com]
    resources: [servicemonitors, podmonitors, probes, scrapeconfigs]
    verbs: [list, watch]
  {{- end }}
  {{- if $.Values.rbac.readSecrets }}
  - {{ $secrets }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $role }}
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{ include "ringscrape.allLabels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- range .Values.rbac.secretNamespaces | default list | uniq }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}-secrets
  namespace: {{ quote . }}
  labels: {{ include "ringscrape.allLabels" $ }}
rules:
  - {{ $secrets }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}-secrets
  namespace: {{ quote . }}
  labels: {{ include "ringscrape.allLabels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}-secrets}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- end }}
