{{- if .Values.ingress.enabled }}
{{- $hosts := .Values.ingress.hosts | default .Values.hosts }}
{{- if not $hosts }}
{{- fail "an ingress needs a name: set hosts or ingress.hosts" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "gossip-cdn.name" . }}
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.ingress.annotations | nindent 4 }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls: {{- toYaml .Values.ingress.tls | nindent 4 }}
  rules:
    {{- range $hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: { name: {{ include "gossip-cdn.name" $ }}, port: { name: http } }
    {{- end }}
{{- end }}
