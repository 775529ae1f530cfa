apiVersion: v1
kind: Service
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "dstore.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dstore.name" . }}-peers
  {{- include "dstore.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Nodes need each other's names before they are ready, and while they drain.
  publishNotReadyAddresses: true
  selector: {{- include "dstore.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: peer, port: 7379, targetPort: peer }
    - { name: admin, port: 9379, targetPort: admin }
