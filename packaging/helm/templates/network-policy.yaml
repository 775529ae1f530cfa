{{- $policy := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $policy }}
{{- $monitoring := $policy.monitoring | default list }}
{{- if .Values.monitoring.podMonitor }}
{{- $servers := dict "key" "app.kubernetes.io/name" "operator" "In" "values" (list "prometheus" "prometheus-agent") }}
{{- $monitoring = append $monitoring (dict "namespaceSelector" dict "podSelector" (dict "matchExpressions" (list $servers))) }}
{{- end -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "dstore.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The nodes, and the pods of backups.
    - from:
        - podSelector:
            matchLabels: {{ omit (include "dstore.selector" . | fromYaml) "app.kubernetes.io/component" | toJson }}
    - ports: [{ port: 6379 }]
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
    {{- with $policy.peers }}
    - ports: [{ port: 7379 }]
      from: {{ toJson . }}
    {{- end }}
    {{- with $monitoring }}
    - ports: [{ port: 9379 }]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
