{{/* Names and figures that several templates use. */}}

{{/*
`--reuse-values` leaves out the values that an older chart lacks. This adds those that version 0.1.0
lacks, so that its pods and series stay as they are. Later ones are read with a default.
*/}}
{{- define "ringscrape.completeValues" -}}
{{- if lt (len (pick .Values "autoscaling" "serviceAccount" "service" "ingress" "serviceMonitor" "prometheusRule")) 6 }}
{{- $added := include "ringscrape.addedValues" . | fromYaml }}
{{- range $key, $value := $added }}
{{- if not (hasKey $.Values $key) }}
{{- $_ := set $.Values $key $value }}
{{- else if kindIs "map" $value }}
{{- $_ := set $.Values $key (mergeOverwrite $value (get $.Values $key)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "ringscrape.addedValues" -}}
jobs: {kubeletLabels: plain, hasPlainMonitors: true}
autoscaling: {minReplicas: 3, maxReplicas: 10, targetCPUUtilizationPercentage: 70}
serviceAccount: {create: true}
service: {}
ingress: {}
serviceMonitor: {}
prometheusRule: {}
podSecurityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
terminationGracePeriodSeconds: 90
{{- end }}

{{/*
What tells this chart's objects from the others of the release; empty if it is the only chart. A
subchart that runs under the release's bare name keeps that name, and so its volumes. So does one
that is rendered without a cluster, where even a list comes back as nothing.
*/}}
{{- define "ringscrape.part" -}}
{{- if .Values.nameOverride }}{{ .Values.nameOverride }}
{{- else if and (contains "/charts/" .Template.BasePath) (ne (toString .Values.fullnameOverride) .Release.Name) }}
{{- $running := lookup "apps/v1" .Values.kind .Release.Namespace .Release.Name }}
{{- $list := lookup "apps/v1" .Values.kind .Release.Namespace "" }}
{{- if and $list (ne (dig "metadata" "labels" "app.kubernetes.io/name" "" $running) "ringscrape") }}{{ lower .Chart.Name }}{{ end }}
{{- end }}
{{- end }}

{{/* A StatefulSet with a longer name than 52 characters cannot make pods. */}}
{{- define "ringscrape.fullname" -}}
{{- $part := include "ringscrape.part" . }}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if $part }}{{ printf "%s-%s" .Release.Name $part | trunc 52 | trimSuffix "-" }}
{{- else }}{{ .Release.Name }}
{{- end }}
{{- end }}

{{/* The labels that select the pods. They cannot change. */}}
{{- define "ringscrape.labels" -}}
{app.kubernetes.io/name: {{ include "ringscrape.part" . | default "ringscrape" }}, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "ringscrape.allLabels" -}}
{{ merge (include "ringscrape.labels" . | fromYaml) (.Values.commonLabels | default dict) | toJson }}
{{- end }}

{{- define "ringscrape.image" -}}
{{- $image := .Values.image | default dict }}
{{- if kindIs "string" $image }}{{ $image }}
{{- else }}
{{- with $image.registry }}{{ . }}/{{ end }}
{{- /* The chart of a release names its image in an annotation. */}}
{{- $repository := $image.repository | default .Chart.Annotations.image }}
{{- required "name your image: --set image.repository=REGISTRY/ringscrape" $repository }}:{{ $image.tag | default .Chart.AppVersion }}
{{- with $image.digest }}@{{ . }}{{ end }}
{{- end }}
{{- end }}

{{/* The path before every route of port 9095, such as /agent, from `web` or from `extraArgs`. */}}
{{- define "ringscrape.prefix" -}}
{{- $given := dict "route-prefix" (.Values.web).routePrefix "external-url" (.Values.web).externalUrl }}
{{- range $flag, $value := $given }}
{{- with regexFind (printf `--web\.%s[= ]\S+` $flag) (join " " $.Values.extraArgs) }}
{{- if $value }}{{ fail (printf "`web` already gives --web.%s: remove it from extraArgs" $flag) }}{{ end }}
{{- $_ := set $given $flag (regexReplaceAll `^[^= ]+.` . "") }}
{{- end }}
{{- end }}
{{- $path := regexReplaceAll `^\w+://[^/]*|[?#].*` (get $given "external-url" | default "") "" }}
{{- with get $given "route-prefix" | default $path | trimAll "/" }}/{{ . }}{{ end }}
{{- end }}

{{/* Not empty if each pod has a PersistentVolumeClaim. */}}
{{- define "ringscrape.hasClaim" -}}
{{- if and (eq .Values.kind "StatefulSet") (dig "persistent" true .Values.storage) }}true{{ end }}
{{- end }}

{{/* The first part of an object's metadata. */}}
{{- define "ringscrape.name" -}}
name: {{ include "ringscrape.fullname" . | quote }}
  namespace: {{ quote .Release.Namespace }}
{{- end }}

{{- define "ringscrape.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "ringscrape.fullname" .) | quote }}
{{- end }}

{{/* The `namespaces` of a discovery that `rbac.namespaces` limits. The agents must find themselves. */}}
{{- define "ringscrape.namespaces" -}}
{{ dict "names" (prepend .Values.rbac.namespaces .Release.Namespace | uniq) | toJson }}
{{- end }}

{{- define "ringscrape.accountFolder" -}}
/var/run/secrets/kubernetes.io/serviceaccount
{{- end }}

{{/* Not empty if the Prometheus Operator's objects become jobs. */}}
{{- define "ringscrape.hasMonitors" -}}
{{- $given := .Values.config.kubernetes_monitors | default dict }}
{{- if dig "enabled" (or .Values.jobs.monitors (not (empty $given))) $given }}true{{ end }}
{{- end }}

{{/* The name of the Secret with the web configuration, if there is one. */}}
{{- define "ringscrape.webSecret" -}}
{{- if (.Values.web).config }}{{ include "ringscrape.fullname" . }}-web{{ else }}{{ (.Values.web).configSecret | default "" }}{{ end }}
{{- end }}

{{/* The port for probes and for the agents' own metrics. */}}
{{- define "ringscrape.monitoringPort" -}}
{{- if include "ringscrape.webSecret" . -}}
{name: monitoring, number: "9096", scheme: HTTP, prefix: ""}
{{- else -}}
{name: http, number: "9095", scheme: {{ .Values.probeScheme }}, prefix: {{ include "ringscrape.prefix" . | quote }}}
{{- end }}
{{- end }}

{{/* What the NetworkPolicy makes of port 9095: "open" or "closed", or "none" if there is no policy. */}}
{{- define "ringscrape.policy" -}}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if not (dig "enabled" true $policy) }}none
{{- else if or $policy.closed $policy.from }}closed
{{- else if eq .Values.kind "StatefulSet" }}open
{{- else }}none
{{- end }}
{{- end }}

{{/* Not empty if the configuration file may hold credentials. In doubt it does. */}}
{{- define "ringscrape.isConfigSecret" -}}
{{- $text := regexReplaceAll `"\w+_file":|"headers":\{"x-scope-orgid":"[^"]*"\}` (list .Values.config .Values.jobs.settings .Values.jobs.extraRules | toJson | lower) "" }}
{{- $keys := `(passw|passphrase|secret|token|credential|key|external_id|header|param|claims)[^"]*":` }}
{{- if or .Values.configInSecret (regexMatch (print $keys `|__param_|://[^"]*[@?]`) $text) }}true{{ end }}
{{- end }}

{{/*
The bytes of (list NAME VALUE). The value is a number, a quantity of Kubernetes, or a size of
Prometheus, whose KB is 1,024 bytes.
*/}}
{{- define "ringscrape.bytes" -}}
{{- $text := toString (last .) }}
{{- $number := regexFind "^[0-9]+(\\.[0-9]+)?([eE]\\+?[0-9]+)?" $text }}
{{- $units := dict "" 1 "B" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 }}
{{- $factor := 1 }}
{{- range list "K" "M" "G" "T" "P" }}
{{- $factor = mul $factor 1024 }}
{{- $units = merge $units (dict (print . "i") $factor (print . "B") $factor (print . "iB") $factor) }}
{{- end }}
{{- $unit := trimPrefix $number $text }}
{{- if not (and $number (hasKey $units $unit)) }}
{{- fail (printf "%s is %q: give a size such as 8Gi" (first .) $text) }}
{{- end }}
{{- mulf $number (get $units $unit) | int64 }}
{{- end }}

{{- define "ringscrape.retentionBytes" -}}
{{- $storage := .Values.storage }}
{{- $size := include "ringscrape.bytes" (list "storage.size" $storage.size) | int64 }}
{{- if has (toString $storage.retention) (list "" "<nil>") }}
{{- div (mul $size 4) 5 }}
{{- else }}
{{- $bytes := include "ringscrape.bytes" (list "storage.retention" $storage.retention) | int64 }}
{{- /* A StatefulSet's `size` cannot change, so its volumes may have been expanded by hand. */}}
{{- $mayHaveGrown := and .Release.IsUpgrade (include "ringscrape.hasClaim" .) }}
{{- if and (ge $bytes $size) (not $mayHaveGrown) }}
{{- fail (printf "storage.retention (%v) must be below storage.size (%v)" $storage.retention $storage.size) }}
{{- end }}
{{- $bytes }}
{{- end }}
{{- end }}
