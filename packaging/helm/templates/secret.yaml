{{- if not .Values.auth.existingSecret }}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}
{{- fail "set auth.existingSecret: without access to Kubernetes, each rendering would replace the password and the cluster secret" }}
{{- end }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace (include "dstore.name" .)).data | default dict -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
  annotations:
    # It stays as long as the volumes do.
    helm.sh/resource-policy: keep
data:
  password: {{ coalesce (b64enc .Values.auth.password) $before.password (randAlphaNum 32 | b64enc) | quote }}
  cluster-secret: {{ get $before "cluster-secret" | default (randAlphaNum 48 | b64enc) | quote }}
{{- else if .Values.auth.password }}
{{- fail "auth.password and auth.existingSecret contradict each other" }}
{{- end }}
{{- if hasKey .Values.settings "requirepass" }}
{{- fail "settings are stored in a ConfigMap: give the password in auth.password or auth.existingSecret" }}
{{- end }}
