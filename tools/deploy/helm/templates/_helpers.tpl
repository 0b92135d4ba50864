{{/* Names and figures that several templates use. */}}

{{- define "ringscrape.labels" -}}
{app.kubernetes.io/name: ringscrape, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{/* The first part of an object's metadata. */}}
{{- define "ringscrape.name" -}}
name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
{{- end }}

{{- define "ringscrape.serviceAccount" -}}
{{ .Values.serviceAccount.name | default .Release.Name | quote }}
{{- end }}

{{- define "ringscrape.accountFolder" -}}
/var/run/secrets/kubernetes.io/serviceaccount
{{- end }}

{{/* Not empty if the Prometheus Operator's objects become jobs. */}}
{{- define "ringscrape.hasMonitors" -}}
{{- $given := .Values.config.kubernetes_monitors | default dict }}
{{- if dig "enabled" (or .Values.jobs.monitors (not (empty $given))) $given }}true{{ end }}
{{- end }}

{{/*
The name of the Secret with the web configuration, if there is one. `--reuse-values` from an older
chart leaves `web` and `networkPolicy` out, so they are always read in parentheses or with a default.
*/}}
{{- define "ringscrape.webSecret" -}}
{{- if (.Values.web).config }}{{ .Release.Name }}-web{{ else }}{{ (.Values.web).configSecret | default "" }}{{ end }}
{{- end }}

{{/* The port for probes and for the agents' own metrics. */}}
{{- define "ringscrape.monitoringPort" -}}
{{- if include "ringscrape.webSecret" . -}}
{name: monitoring, number: "9096", scheme: HTTP}
{{- else -}}
{name: http, number: "9095", scheme: {{ .Values.probeScheme }}}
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
{{- $text := regexReplaceAll `"\w+_file":|"headers":\{"x-scope-orgid":"[^"]*"\}` (list .Values.config .Values.jobs.settings | toJson | lower) "" }}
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
{{- $mayHaveGrown := and .Release.IsUpgrade (eq .Values.kind "StatefulSet") }}
{{- if and (ge $bytes $size) (not $mayHaveGrown) }}
{{- fail (printf "storage.retention (%v) must be below storage.size (%v)" $storage.retention $storage.size) }}
{{- end }}
{{- $bytes }}
{{- end }}
{{- end }}
