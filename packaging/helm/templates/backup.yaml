{{- $backup := include "dstore.backup" . | fromJson }}
{{- if and $backup.to (or $backup.schedule $backup.bucket) }}
{{- fail "backup.to replaces backup.schedule and backup.bucket: leave those empty" }}
{{- else if and $backup.to (ne (hasPrefix "/" (toString $backup.to)) (not (empty $backup.existingClaim))) }}
{{- fail "backup.to needs backup.existingClaim if, and only if, it is a directory" }}
{{- else if and $backup.to (not $backup.keepFor) }}
{{- fail "backup.to needs backup.keepFor" }}
{{- else if and $backup.keySecret (not $backup.to) }}
{{- fail "backup.keySecret needs backup.to" }}
{{- end }}
{{- if $backup.schedule }}
{{- if eq (empty $backup.bucket) (empty $backup.existingClaim) }}
{{- fail "backup.schedule needs either backup.bucket or backup.existingClaim" }}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "dstore.name" . }}-backup
  {{- include "dstore.metadata" . | nindent 2 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels:
            {{- include "dstore.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "dstore.pod" . | nindent 10 }}
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          containers:
            - name: backup
              {{- include "dstore.container" . | nindent 14 }}
              command: [dstore, backup]
              args:
                - {{ $backup.bucket | default (printf "/backup/%s" (include "dstore.name" .)) | quote }}
                - --keep={{ int $backup.keep }}
                {{- with $backup.keepFor }}
                - --keep-for={{ . }}
                {{- end }}
              env:
                - { name: DSTORE_CONNECT, value: "{{ include "dstore.name" . }}.{{ include "dstore.domain" . }}:6379" }
                {{- include "dstore.credentials" . | nindent 16 }}
              {{- with $backup.envSecret }}
              envFrom:
                - secretRef: { name: {{ . }} }
              {{- end }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                - { name: secrets, mountPath: /secrets, readOnly: true }
                {{- if .Values.tls.existingSecret }}
                - { name: tls, mountPath: /tls, readOnly: true }
                {{- end }}
                {{- if $backup.existingClaim }}
                - { name: backup, mountPath: /backup }
                {{- end }}
          volumes:
            - name: secrets
              secret:
                secretName: {{ include "dstore.secret" . }}
                defaultMode: 0440
                items: [{ key: password, path: password }]
            {{- if .Values.tls.existingSecret }}
            {{- include "dstore.tlsVolume" (dict "tls" .Values.tls "keys" (list "ca.crt")) | nindent 12 }}
            {{- end }}
            {{- with $backup.existingClaim }}
            - name: backup
              persistentVolumeClaim: { claimName: {{ . }} }
            {{- end }}
{{- end }}
