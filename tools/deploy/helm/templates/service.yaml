{{- $labels := include "ringscrape.labels" . }}
{{- $ingress := .Values.ingress }}
{{- if or (eq .Values.kind "StatefulSet") $ingress.enabled .Values.serviceMonitor.enabled }}
# The API and the pages. Any node of a cluster answers for all.
apiVersion: v1
kind: Service
metadata:
  {{ include "ringscrape.name" . }}
  labels: {{ $labels }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: http, port: 9095, targetPort: http{{ if ((.Values.web).config).tls_server_config }}, appProtocol: https{{ end }}}
    {{- if and .Values.serviceMonitor.enabled (include "ringscrape.webSecret" .) }}
    - {name: monitoring, port: 9096, targetPort: monitoring}
    {{- end }}
{{- end }}
{{- if $ingress.enabled }}
{{- if not $ingress.hosts }}
{{- fail "name the Ingress's host: --set 'ingress.hosts={HOST}'" }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{ include "ringscrape.name" . }}
  labels: {{ $labels }}
  annotations: {{ toJson $ingress.annotations }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tls }}
  tls: {{ toJson . }}
  {{- end }}
  rules:
    {{- range $ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ quote $.Release.Name }}, port: {name: http}}}
    {{- end }}
{{- end }}
