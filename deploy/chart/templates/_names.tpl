{{/* The label that a StatefulSet gives its pods has room for a name of 52 characters. */}}
{{- define "gossip-cdn.name" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (print .Release.Name "-" .Chart.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "gossip-cdn.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "gossip-cdn.labels" -}}
{{ include "gossip-cdn.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* A pod's name in DNS is its own, followed by this one. */}}
{{- define "gossip-cdn.domain" -}}
{{ include "gossip-cdn.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* Each pod is listed, because the name of the service leads only to those that exist already. */}}
{{- define "gossip-cdn.peers" -}}
{{- range $number := until (int .Values.replicas) -}}
{{ if $number }},{{ end }}{{ include "gossip-cdn.name" $ }}-{{ $number }}.{{ include "gossip-cdn.domain" $ }}
{{- end -}}
{{- end -}}

{{- define "gossip-cdn.hosts" -}}
{{- $name := include "gossip-cdn.name" . -}}
{{- $inNamespace := print $name "." .Release.Namespace -}}
{{- concat (list $name $inNamespace (print $inNamespace ".svc") (print $inNamespace ".svc." .Values.clusterDomain)) .Values.hosts | join "," -}}
{{- end -}}
