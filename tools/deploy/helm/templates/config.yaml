{{- include "ringscrape.completeValues" . }}
{{- if not .Values.existingConfigMap }}
{{- $fullname := include "ringscrape.fullname" . }}
{{- $config := deepCopy .Values.config }}
{{- if not (or $config.remote_write $config.scraping_service) }}
{{- fail "say where samples go: --set 'config.remote_write[0].url=URL'" }}
{{- end }}
{{- range $config.remote_write }}
{{- /* Without it, the agents of a DaemonSet would overwrite each other's results. */}}
{{- if and (eq $.Values.kind "DaemonSet") .aggregation }}
{{- $_ := set .aggregation "node_label" (.aggregation.node_label | default "ringscrape_node") }}
{{- end }}
{{- end }}
{{- $hasMonitors := include "ringscrape.hasMonitors" . }}
{{- $own := $config.scrape_configs | default list }}
{{- $ownNames := list }}
{{- range $own }}
{{- $ownNames = append $ownNames .job_name }}
{{- end }}
{{- $jobs := list }}
{{- range $job := (include "ringscrape.jobs" . | fromYaml).jobs }}
{{- range $key, $value := get ($.Values.jobs.settings | default dict) $job.job_name | default dict }}
{{- $_ := set $job $key $value }}
{{- end }}
{{- range $key, $rules := get ($.Values.jobs.extraRules | default dict) $job.job_name | default dict }}
{{- $_ := set $job $key (concat (get $job $key | default list) ($rules | default list)) }}
{{- end }}
{{- /* A job of `config` replaces the chart's job of the same name. */}}
{{- if not (has $job.job_name $ownNames) }}
{{- $jobs = append $jobs $job }}
{{- end }}
{{- end }}
{{- $_ := set $config "scrape_configs" (concat $jobs $own) }}
{{- $hasZones := and .Values.cluster.zoneAware (eq .Values.kind "StatefulSet") }}
{{- range $job := ternary $config.scrape_configs list (not (not $hasZones)) }}
{{- range $job.kubernetes_sd_configs }}
{{- if has .role (list "pod" "endpoints" "endpointslice") }}
{{- include "ringscrape.attachNode" . }}
{{- end }}
{{- end }}
{{- if $job.kubernetes_sd_configs }}
{{- include "ringscrape.addZoneRule" $job }}
{{- end }}
{{- end }}
{{- if $hasMonitors }}
{{- $monitors := $config.kubernetes_monitors | default dict }}
{{- if and .Values.jobs.monitors (not (hasKey $monitors "own_node")) }}
{{- $_ := set $monitors "own_node" (eq .Values.kind "DaemonSet") }}
{{- end }}
{{- if and .Values.rbac.namespaces (not $monitors.namespaces) }}
{{- $_ := set $monitors "namespaces" (include "ringscrape.namespaces" . | fromJson) }}
{{- end }}
{{- /* The image of version 0.1.0, which `--reuse-values` keeps too, would refuse these keys. */}}
{{- if or (not .Values.jobs.hasPlainMonitors) .Values.jobs.monitorTokenNamespaces }}
{{- $namespaces := prepend (.Values.jobs.monitorTokenNamespaces | default list) .Release.Namespace | uniq }}
{{- $files := $monitors.allowed_files | default list }}
{{- range list "token" "ca.crt" }}
{{- $path := printf "%s/%s" (include "ringscrape.accountFolder" $) . }}
{{- $files = append $files (dict "path" $path "namespaces" $namespaces) }}
{{- end }}
{{- $_ := set $monitors "allowed_files" $files }}
{{- $yielding := list }}
{{- range $jobs }}
{{- /* A monitor that cannot use the token must not take over a target that needs it. */}}
{{- $trusted := ternary (dict "namespaces" $namespaces) dict (hasKey . "authorization") }}
{{- $yielding = append $yielding (merge (dict "job" .job_name) $trusted) }}
{{- end }}
{{- $_ := set $monitors "yielding_jobs" (concat $yielding ($monitors.yielding_jobs | default list)) }}
{{- end }}
{{- if $hasZones }}
{{- $classes := $monitors.scrape_classes | default list }}
{{- if not (contains `"default":true` (toJson $classes)) }}
{{- $classes = append $classes (dict "name" "zone-aware" "default" true) }}
{{- end }}
{{- range $classes }}
{{- include "ringscrape.attachNode" . }}
{{- include "ringscrape.addZoneRule" . }}
{{- end }}
{{- $_ := set $monitors "scrape_classes" $classes }}
{{- end }}
{{- $_ := set $monitors "enabled" true }}
{{- $_ := set $config "kubernetes_monitors" $monitors }}
{{- end }}
apiVersion: v1
{{- if include "ringscrape.isConfigSecret" . }}
kind: Secret
metadata:
  name: {{ $fullname }}-config-file
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "ringscrape.allLabels" $ }}
data:
  ringscrape.yml: {{ print (toYaml $config) "\n" | b64enc }}
{{- else }}
kind: ConfigMap
metadata:
  {{ include "ringscrape.name" . }}
  labels: {{ include "ringscrape.allLabels" $ }}
data:
  ringscrape.yml: |
    {{- toYaml $config | nindent 4 }}
{{- end }}
{{- end }}
