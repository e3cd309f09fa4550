{{- if not .Values.existingSecret }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (include "gossip-cdn.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "gossip-cdn.name" . }}
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and are of no use without these secrets.
    helm.sh/resource-policy: keep
data:
  {{- if $installed }}
  {{- toYaml $installed.data | nindent 2 }}
  {{- else }}
  {{- /* The format of `gossip-cdn secret --new`: 32 random bytes and a checksum. */}}
  {{- $digits := randBytes 32 | sha256sum }}
  GOSSIP_CDN_SECRET: {{ print "gcdn-secret-" $digits (sha256sum $digits | trunc 8) | b64enc }}
  GOSSIP_CDN_ROOT_KEY: {{ print "root-" (randAlphaNum 12) | b64enc }}
  GOSSIP_CDN_ROOT_SECRET: {{ randAlphaNum 40 | b64enc }}
  {{- end }}
{{- end }}
