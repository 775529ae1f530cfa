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

{{/*
`helm upgrade --reuse-values` replaces values.yaml by that of the earlier chart. So a value that the first chart lacked needs its default in
the templates too, unless that is empty or false.
*/}}
{{- define "dstore.backup" -}}
{{- $backup := deepCopy .Values.backup }}
{{- range $key, $default := dict "every" "1d" "keepFor" "14d" }}
{{- $_ := set $backup $key (dig $key $default $backup) }}
{{- end }}
{{- toJson $backup }}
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

{{/*
The number of pods. The value `replicas` counts when it changes; otherwise the StatefulSet keeps its number, which `kubectl scale` may have
set. An annotation has the last value. An earlier chart wrote none, and then the number stays if another tool than Helm has set it.
*/}}
{{- define "dstore.replicas" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "dstore.name" .) }}
{{- $last := dig "metadata" "annotations" "dstore/replicas-value" "" $live }}
{{- $isHelms := empty $live }}
{{- range dig "metadata" "managedFields" list $live }}
{{- if and (contains "helm" .manager) (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") }}
{{- $isHelms = true }}
{{- end }}
{{- end }}
{{- $keeps := ternary (not $isHelms) (eq $last (toString (int .Values.replicas))) (empty $last) }}
{{- ternary (dig "spec" "replicas" 0 $live) .Values.replicas $keeps | int }}
{{- end }}

{{/* OpenShift assigns the ids itself, and refuses the image's 999. A StatefulSet that already has an id keeps it. */}}
{{- define "dstore.securityContext" -}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) }}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "dstore.name" .) }}
{{- $running := dig "spec" "template" "spec" "securityContext" dict $live }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if and (eq (int (get $context .)) 999) (not (hasKey $running .)) }}
{{- $_ := unset $context . }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $context }}
{{- end }}

{{/* What the pods of nodes and of backups share. */}}
{{- define "dstore.pod" -}}
enableServiceLinks: false
securityContext: {{ include "dstore.securityContext" . }}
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
