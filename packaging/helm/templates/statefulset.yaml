{{- $name := include "dstore.name" . }}
{{- $backup := ternary (include "dstore.backup" . | fromJson) dict (not (empty .Values.backup.to)) }}
{{- $host := printf "$(POD_NAME).%s-peers.%s" $name (include "dstore.domain" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "dstore.metadata" . | nindent 2 }}
  annotations:
    dstore/replicas-value: {{ int .Values.replicas | quote }}
spec:
  replicas: {{ include "dstore.replicas" . }}
  serviceName: {{ $name }}-peers
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  # A pod that is killed before it has drained may hold copies that are still needed.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "dstore.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "dstore.selector" . | fromYaml) .Values.podLabels | toJson }}
      {{- /* A pod gets its role for the bucket when it is created. */}}
      {{- $role := .Values.backup.serviceAccountAnnotations | default dict }}
      {{- $checksum := list .Values.settings .Values.auth.password $role | toJson | sha256sum | trunc 8 }}
      annotations: {{ merge (dict "checksum/settings" $checksum) .Values.podAnnotations | toJson }}
    spec:
      {{- include "dstore.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- if .Values.zones.enabled }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "dstore.selector" . | nindent 14 }}
        {{- end }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          {{- if .Values.shareMachines }}
          whenUnsatisfiable: ScheduleAnyway
          {{- else }}
          # No machine gets a second pod while there are fewer machines than copies, or while one has none.
          whenUnsatisfiable: DoNotSchedule
          minDomains: {{ int .Values.copies }}
          nodeTaintsPolicy: Honor
          {{- end }}
          labelSelector:
            matchLabels: {{- include "dstore.selector" . | nindent 14 }}
      containers:
        - name: dstore
          {{- include "dstore.container" . | nindent 10 }}
          command: [dstore, start]
          args:
            - --stateful-set={{ $name }}
            - --config=/config/dstore.toml
            # The volume's root belongs to root, so the node could not make it private.
            - --data-dir=/data/node
            - --peer-listen={{ $host }}:7379
            - --announce={{ $host }}
            - --admin-listen={{ .Values.listenAddress }}:9379
            - --cluster-secret-file=/secrets/cluster-secret
            - --requirepass-file=/secrets/password
            - --voters-max={{ .Values.copies }}
            {{- if .Values.zones.enabled }}
            - --kubernetes-node=$(NODE_NAME)
            {{- else }}
            - --place=host=$(NODE_NAME)
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - --tls-listen={{ .Values.listenAddress }}:6379
            - --tls-cert-file=/tls/tls.crt
            - --tls-key-file=/tls/tls.key
            - --tls-ca-cert-file=/tls/ca.crt
            - --tls-auth-clients={{ ternary "no" "yes" (empty .Values.tls.clientSecret) }}
            {{- else }}
            - --listen={{ .Values.listenAddress }}:6379
            {{- end }}
            {{- with $backup }}
            - {{ printf "--backup-to=%s" .to | quote }}
            - --backup-every={{ .every }}
            - --backup-keep-for={{ .keepFor }}
            {{- end }}
            {{- if $backup.keySecret }}
            - --backup-key-file=/backup-key/backup-key
            {{- end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: { name: {{ . }} }
          {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            # For tools that are run with `kubectl exec`.
            - { name: DSTORE_CONNECT, value: "{{ $host }}:6379" }
            {{- include "dstore.credentials" . | nindent 12 }}
            {{- if $backup }}
            # `dstore undo` needs room for the old keys, and /tmp is read-only.
            - { name: TMPDIR, value: /data }
            {{- end }}
            {{- if $backup.keySecret }}
            - { name: DSTORE_BACKUP_KEY_FILE, value: /backup-key/backup-key }
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: peer, containerPort: 7379 }
            - { name: admin, containerPort: 9379 }
          # /healthz answers while the node waits or starts, so it needs no startup probe.
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 10
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            timeoutSeconds: 4
            failureThreshold: 3
          lifecycle:
            # Time for the Service to stop sending new clients. After SIGTERM, the node itself waits until it can be spared.
            preStop:
              exec: { command: [sleep, "3"] }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /config, readOnly: true }
            - { name: secrets, mountPath: /secrets, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
            {{- if $backup.keySecret }}
            - { name: backup-key, mountPath: /backup-key, readOnly: true }
            {{- end }}
            {{- if $backup.existingClaim }}
            - { name: backup, mountPath: /backup }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: secrets
          secret: { secretName: {{ include "dstore.secret" . }}, defaultMode: 0440 }
        {{- if .Values.tls.existingSecret }}
        {{- include "dstore.tlsVolume" (dict "tls" .Values.tls "keys" (list "ca.crt" "tls.crt" "tls.key")) | nindent 8 }}
        {{- end }}
        {{- with $backup.keySecret }}
        - name: backup-key
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with $backup.existingClaim }}
        - name: backup
          persistentVolumeClaim: { claimName: {{ . }} }
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
