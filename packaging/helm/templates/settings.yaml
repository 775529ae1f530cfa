apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
data:
  dstore.toml: |
    # The chart's `settings`.
    {{- range $key, $value := .Values.settings }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
