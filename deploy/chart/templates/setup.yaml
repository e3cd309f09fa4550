{{- with .Values.setup }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "gossip-cdn.name" $ }}-setup
  labels: {{- include "gossip-cdn.labels" $ | nindent 4 }}
data:
  setup.toml: {{ quote . }}
  {{- range $file, $text := $.Values.setupFiles }}
  {{ quote $file }}: {{ quote $text }}
  {{- end }}
{{- end }}
