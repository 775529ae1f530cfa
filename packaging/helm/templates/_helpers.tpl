{{/* With "-backup", it must fit the 52 characters of a CronJob's name. */}}
{{- define "dstore.name" -}}
{{- $usual := ternary .Release.Name (printf "%s-dstore" .Release.Name) (contains "dstore" .Release.Name) -}}
{{- .Values.fullnameOverride | default $usual | replace "." "-" | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{- define "dstore.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "dstore.secret" -}}
{{ .Values.auth.existingSecret | default (include "dstore.name" .) }}
{{- end }}

{{/* Selects the nodes' pods, but not those of backups. */}}
{{- define "dstore.selector" -}}
app.kubernetes.io/name: dstore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{/* All metadata but the name. It ends with the labels. */}}
{{- define "dstore.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "dstore.labels" . | nindent 2 }}
{{- end }}

{{- define "dstore.labels" -}}
app.kubernetes.io/name: dstore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What the pods of nodes and of backups share. */}}
{{- define "dstore.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key, $value := set (pick .Values "nodeSelector" "tolerations") "imagePullSecrets" .Values.image.pullSecrets }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "dstore.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* What tools need besides DSTORE_CONNECT. */}}
{{- define "dstore.credentials" -}}
- { name: DSTORE_PASSWORD_FILE, value: /secrets/password }
{{- if .Values.tls.existingSecret }}
- { name: DSTORE_TLS_CA_CERT_FILE, value: /tls/ca.crt }
{{- if .Values.tls.clientSecret }}
- { name: DSTORE_TLS_CERT_FILE, value: /tls/client.crt }
- { name: DSTORE_TLS_KEY_FILE, value: /tls/client.key }
{{- end }}
{{- else if .Values.tls.clientSecret }}
{{- fail "tls.clientSecret needs tls.existingSecret" }}
{{- end }}
{{- end }}

{{/* The volume with these `keys` of the nodes' Secret, and the client's certificate. */}}
{{- define "dstore.tlsVolume" -}}
- name: tls
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ .tls.existingSecret }}
          items:
            {{- range .keys }}
            - { key: {{ . }}, path: {{ . }} }
            {{- end }}
      {{- with .tls.clientSecret }}
      - secret:
          name: {{ . }}
          items: [{ key: tls.crt, path: client.crt }, { key: tls.key, path: client.key }]
      {{- end }}
{{- end }}
