apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dstore.name" . }}
  {{- include "dstore.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dstore.selector" . | nindent 6 }}
