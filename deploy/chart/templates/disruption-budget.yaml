apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "gossip-cdn.name" . }}
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "gossip-cdn.selector" . | nindent 6 }}
