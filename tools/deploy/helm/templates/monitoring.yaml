{{- include "ringscrape.completeValues" . }}
{{- $labels := include "ringscrape.labels" . | fromYaml }}
{{- with .Values.serviceMonitor }}
{{- if .enabled }}
{{- $port := include "ringscrape.monitoringPort" $ | fromYaml }}
{{- $endpoint := dict "port" $port.name "scheme" (lower $port.scheme) }}
{{- with $port.prefix }}
{{- $_ := set $endpoint "path" (print . "/metrics") }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{ include "ringscrape.name" $ }}
  labels: {{ merge (dict) $labels (.labels | default dict) ($.Values.commonLabels | default dict) | toJson }}
spec:
  selector: {matchLabels: {{ toJson $labels }}}
  endpoints: [{{ merge (dict) (.endpoint | default dict) $endpoint | toJson }}]
{{- end }}
{{- end }}
{{- with .Values.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{ include "ringscrape.name" $ }}
  labels: {{ merge (dict) $labels (.labels | default dict) ($.Values.commonLabels | default dict) | toJson }}
spec:
  {{- $local := "http://127.0.0.1:9095" }}
  {{- $pages := ($.Values.web).externalUrl | default (print $local (include "ringscrape.prefix" $)) }}
  {{- $url := .runbookUrl | default (print (trimSuffix "/" $pages) "/runbooks") }}
  {{- $text := $.Files.Get "alerts.yml" | replace (print $local "/runbooks") $url }}
  {{- $disabled := .disabled | default list }}
  {{- range $disabled }}
  {{- if not (contains (printf "alert: %s\n" .) $text) }}
  {{- fail (printf "prometheusRule.disabled: there is no alert %s" .) }}
  {{- end }}
  {{- end }}
  groups:
    {{- range (fromYaml $text).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (has .alert $disabled) }}
        {{- list . | toYaml | nindent 8 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ringscrape.fullname" $ }}-dashboard
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ merge (dict) $labels (.labels | default dict) (dict "grafana_dashboard" "1") ($.Values.commonLabels | default dict) | toJson }}
  annotations: {{ toJson .annotations }}
data:
  ringscrape.json: {{ $.Files.Get "dashboard.json" | toJson }}
{{- end }}
{{- end }}
