{{- include "ringscrape.completeValues" . }}
{{- $fullname := include "ringscrape.fullname" . }}
{{- if eq .Values.kind "StatefulSet" }}
{{- $labels := include "ringscrape.labels" . }}
# Nodes find each other by this name, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}-cluster
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "ringscrape.allLabels" $ }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946, protocol: TCP}
{{- if dig "enabled" true (.Values.podDisruptionBudget | default dict) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{ include "ringscrape.name" . }}
  labels: {{ include "ringscrape.allLabels" $ }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- end }}
{{- with .Values.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{ include "ringscrape.name" $ }}
  labels: {{ include "ringscrape.allLabels" $ }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ quote $fullname }}}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  behavior: {{ toJson .behavior }}
  metrics:
    {{- if .targetSamplesPerSecond }}
    - type: Pods
      pods:
        metric: {name: ringscrape_wanted_samples_per_second}
        target: {type: AverageValue, averageValue: {{ int64 .targetSamplesPerSecond | quote }}}
    {{- else if .targetCPUUtilizationPercentage }}
    - type: ContainerResource
      containerResource:
        name: cpu
        container: ringscrape
        target: {type: Utilization, averageUtilization: {{ .targetCPUUtilizationPercentage }}}
    {{- end }}
    {{- range .metrics }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
{{- if not .Values.cluster.keySecret }}
{{- $name := printf "%s-key" $fullname }}
---
# An upgrade keeps the key. With a new one, new and old pods would form two clusters.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "ringscrape.allLabels" $ }}
data:
  key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "key" (randBytes 32 | b64enc) }}
{{- end }}
{{- end }}
