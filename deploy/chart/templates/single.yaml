{{- if eq (int .Values.replicas) 1 }}
# A single node has no peers, so a pod that `kubectl scale` adds would create a second network behind the same service.
# Each pod needs a configuration file with its name, and only the first one has it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "gossip-cdn.name" . }}-single
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
data:
  {{ include "gossip-cdn.name" . }}-0.toml: ""
{{- end }}
