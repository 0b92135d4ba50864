{{- include "ringscrape.completeValues" . }}
{{- $fullname := include "ringscrape.fullname" . }}
{{- $isCluster := eq .Values.kind "StatefulSet" }}
{{- $scales := .Values.autoscaling.enabled }}
{{- if and $scales (not $isCluster) }}
{{- fail "autoscaling.enabled needs kind=StatefulSet" }}
{{- end }}
{{- if and .Values.storage.hostPath $isCluster }}
{{- fail "storage.hostPath needs kind=DaemonSet" }}
{{- end }}
{{- if and .Values.rbac.namespaces .Values.cluster.zoneAware }}
{{- fail "cluster.zoneAware reads nodes, which rbac.namespaces does not allow" }}
{{- end }}
{{- $labels := include "ringscrape.labels" . }}
{{- $hasClaim := include "ringscrape.hasClaim" . }}
{{- $webSecret := include "ringscrape.webSecret" . }}
{{- $port := include "ringscrape.monitoringPort" . | fromYaml }}
apiVersion: apps/v1
kind: {{ .Values.kind }}
metadata:
  {{ include "ringscrape.name" . }}
  labels: {{ include "ringscrape.allLabels" $ }}
spec:
  selector: {matchLabels: {{ $labels }}}
  {{- with .Values.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  {{- if $isCluster }}
  serviceName: {{ $fullname }}-cluster
  {{- if not $scales }}
  replicas: {{ .Values.replicas }}
  {{- else }}
  {{- /* An upgrade that removed the field would scale the running pods down to one. */}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname }}
  replicas: {{ .spec.replicas }}
  {{- end }}
  {{- end }}
  # Pods start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  {{- end }}
  {{- if $hasClaim }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ toJson .Values.storage.size }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
  template:
    metadata:
      labels: {{ merge (fromYaml $labels) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toJson }}
      {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" $port.number }}
      {{- $_ := set $scrape "prometheus.io/scheme" (lower $port.scheme) }}
      {{- with $port.prefix }}
      {{- $_ := set $scrape "prometheus.io/path" (print . "/metrics") }}
      {{- end }}
      annotations: {{ merge (dict) (.Values.podAnnotations | default dict) $scrape | toJson }}
    spec:
      serviceAccountName: {{ include "ringscrape.serviceAccount" . }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      {{- end }}
      {{- with .Values.dnsPolicy | default (and .Values.hostNetwork "ClusterFirstWithHostNet") }}
      dnsPolicy: {{ . }}
      {{- end }}
      {{- with .Values.dnsConfig }}
      dnsConfig: {{ toJson . }}
      {{- end }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- $seccomp := dict "seccompProfile" .Values.seccompProfile }}
      securityContext: {{ merge (dict) (.Values.podSecurityContext | default dict) $seccomp | toJson }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- else if $isCluster }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" (and .Values.cluster.zoneAware "topology.kubernetes.io/zone") | compact }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ $labels }}}
        {{- end }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: ringscrape
          image: {{ include "ringscrape.image" . | quote }}
          {{- with .Values.imagePullPolicy | default (and (kindIs "map" .Values.image) .Values.image.pullPolicy) }}
          imagePullPolicy: {{ . }}
          {{- end }}
          args:
            - run
            - --config.file=/etc/ringscrape/ringscrape.yml
            - --config.auto-reload
            - --storage.path=/data
            - --storage.retention-bytes={{ include "ringscrape.retentionBytes" . }}
            {{- with .Values.shards }}
            - --shards={{ . }}
            {{- end }}
            - --web.listen-address=:9095
            {{- if $webSecret }}
            - --web.config.file=/etc/ringscrape-web/web.yml
            - --web.monitoring-address=:9096
            {{- end }}
            {{- with (.Values.web).externalUrl }}
            - {{ print "--web.external-url=" . | quote }}
            {{- end }}
            {{- with (.Values.web).routePrefix }}
            - {{ print "--web.route-prefix=" . | quote }}
            {{- end }}
            {{- if (.Values.web).enableBodies }}
            - --web.enable-bodies
            {{- end }}
            {{- if (.Values.web).enableRemoteWriteReceiver }}
            - --web.enable-remote-write-receiver
            {{- with .Values.web.tenantHeader }}
            - {{ print "--web.remote-write-receiver.tenant-header=" . | quote }}
            {{- end }}
            {{- end }}
            {{- if (.Values.web).enableForget }}
            - --web.enable-forget
            {{- end }}
            {{- if $isCluster }}
            - --cluster.enabled
            - --cluster.name={{ $fullname }}
            - --cluster.node-name=$(POD_NAME)
            - --cluster.listen-address={{ .Values.cluster.listenHost }}:7946
            - --cluster.advertise-address=$(POD_IP)
            - --cluster.join-addresses=dns+{{ $fullname }}-cluster.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}:7946
            - --cluster.rejoin-interval=10s
            - --cluster.key-file=/etc/ringscrape-key/key
            {{- if .Values.cluster.zoneAware }}
            - --cluster.zone-label=topology.kubernetes.io/zone
            {{- end }}
            {{- $least := ternary .Values.autoscaling.minReplicas .Values.replicas (not (not $scales)) }}
            {{- /* A flag may be given only once. */}}
            {{- if and (gt (int $least) 1) (not (contains "--cluster.wait-" (toJson .Values.extraArgs))) }}
            - --cluster.wait-for-size=2
            - --cluster.wait-timeout={{ .Values.cluster.waitTimeout | default "5m" }}
            {{- end }}
            {{- else }}
            - --remote.flush-deadline=1m
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: http, containerPort: 9095}
            {{- if $webSecret }}
            - {name: monitoring, containerPort: 9096}
            {{- end }}
          startupProbe:
            httpGet: {path: {{ $port.prefix }}/-/healthy, port: {{ $port.name }}, scheme: {{ $port.scheme }}}
            {{- merge (dict) (.Values.startupProbe | default dict) (dict "periodSeconds" 1 "failureThreshold" 120) | toYaml | nindent 12 }}
          readinessProbe:
            httpGet: {path: {{ $port.prefix }}/-/ready, port: {{ $port.name }}, scheme: {{ $port.scheme }}}
            {{- merge (dict) (.Values.readinessProbe | default dict) (dict "periodSeconds" 5) | toYaml | nindent 12 }}
          livenessProbe:
            httpGet: {path: {{ $port.prefix }}/-/healthy, port: {{ $port.name }}, scheme: {{ $port.scheme }}}
            {{- merge (dict) (.Values.livenessProbe | default dict) (dict "timeoutSeconds" 5 "failureThreshold" 6) | toYaml | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            - {name: config, mountPath: /etc/ringscrape, readOnly: true}
            - {name: data, mountPath: /data}
            {{- if $webSecret }}
            - {name: web-config, mountPath: /etc/ringscrape-web, readOnly: true}
            {{- end }}
            {{- if $isCluster }}
            - {name: key, mountPath: /etc/ringscrape-key, readOnly: true}
            {{- end }}
            {{- range $index, $name := .Values.secrets }}
            - {name: secret-{{ $index }}, mountPath: /etc/ringscrape-secrets/{{ $name }}, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        {{- if .Values.existingConfigMap }}
        - {name: config, configMap: {name: {{ quote .Values.existingConfigMap }}}}
        {{- else if include "ringscrape.isConfigSecret" . }}
        - {name: config, secret: {secretName: {{ $fullname }}-config-file}}
        {{- else }}
        - {name: config, configMap: {name: {{ $fullname }}}}
        {{- end }}
        {{- with $webSecret }}
        - {name: web-config, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- if $isCluster }}
        - name: key
          secret:
            secretName: {{ .Values.cluster.keySecret | default (printf "%s-key" $fullname) }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.storage.hostPath }}
        - {name: data, hostPath: {path: {{ quote .Values.storage.hostPath }}, type: Directory}}
        {{- else if not $hasClaim }}
        - {name: data, emptyDir: {sizeLimit: {{ toJson .Values.storage.size }}}}
        {{- end }}
        {{- range $index, $name := .Values.secrets }}
        - {name: secret-{{ $index }}, secret: {secretName: {{ quote $name }}, defaultMode: 0440}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
