# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gossip-cdn.name" . }}
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "gossip-cdn.selector" . | nindent 4 }}
  ports:
    - { name: http, port: {{ .Values.service.port }}, targetPort: http }
---
# For the nodes, which must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gossip-cdn.name" . }}-peers
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "gossip-cdn.selector" . | nindent 4 }}
  ports:
    # Nodes speak TLS to each other, so a service mesh must not take this for plain HTTP.
    - { name: tcp-peers, port: 7701 }
