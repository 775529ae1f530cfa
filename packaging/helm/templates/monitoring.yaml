{{- $job := printf "%s/%s" .Release.Namespace (include "dstore.name" .) }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
    {{- range $key, $value := .Values.monitoring.labels }}
    {{ $key }}: {{ quote $value }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "dstore.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.rules }}
{{- /* Each metric gets this release's job, or every release would alert for all. */}}
{{- $alerts := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- $scoped := regexReplaceAll `\b(dstore|process)_\w+` .expr `${0}{job="dstore"}` | replace "}{" "," }}
{{- $_ := set . "expr" (replace `job="dstore"` (printf "job=%q" $job) $scoped) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
    {{- range $key, $value := .Values.monitoring.labels }}
    {{ $key }}: {{ quote $value }}
    {{- end }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dstore.name" . }}-dashboard
  {{- include "dstore.metadata" . | nindent 2 }}
    grafana_dashboard: "1"
data:
  dstore.json: {{ .Files.Get "monitoring/dashboard.json" | quote }}
{{- end }}
