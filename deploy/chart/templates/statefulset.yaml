{{- $name := include "gossip-cdn.name" . }}
{{- $isSingle := eq (int .Values.replicas) 1 }}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "gossip-cdn.selector" . | fromYaml)) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "gossip-cdn.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod of a new network is ready before all of them run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "gossip-cdn.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "gossip-cdn.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      # A new setup restarts the pods, and the first of them applies it.
      annotations: {{- merge (dict "checksum/setup" (list .Values.setup .Values.setupFiles | toJson | sha256sum)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      # The variables for a service named gossip-cdn would look like settings of the node.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets:
        {{- range .Values.image.pullSecrets }}
        - name: {{ . }}
        {{- end }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $apart | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: {{- list (dict "weight" 100 "podAffinityTerm" $apart) | toYaml | nindent 12 }}
          {{- end }}
      {{- /* The default is not in values.yaml, because a parent chart could not remove the user from it. */}}
      {{- if .Values.podSecurityContext }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- else }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise every start would visit all files, and make the admin key readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- end }}
      containers:
        - name: node
          image: {{ required "set image.repository to the image in your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if $isSingle }}
          args: [node, --config, "/scale-up-with-helm/$(GOSSIP_CDN_NAME).toml"]
          {{- else }}
          args: [node]
          {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.existingSecret | default $name }} }
            {{- range .Values.setupSecrets }}
            - secretRef: { name: {{ . }} }
            {{- end }}
          env:
            - { name: GOSSIP_CDN_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: GOSSIP_CDN_ZONE, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
            - { name: GOSSIP_CDN_LISTEN, value: "0.0.0.0:7701" }
            - { name: GOSSIP_CDN_ADVERTISE, value: "http://$(GOSSIP_CDN_NAME).{{ include "gossip-cdn.domain" . }}:7701" }
            {{- if not $isSingle }}
            - { name: GOSSIP_CDN_PEERS, value: {{ include "gossip-cdn.peers" . | quote }} }
            {{- end }}
            - { name: GOSSIP_CDN_HOST, value: {{ include "gossip-cdn.hosts" . | quote }} }
            - { name: GOSSIP_CDN_DATA, value: /data/node }
            {{- if .Values.setup }}
            - { name: GOSSIP_CDN_APPLY, value: /setup/setup.toml }
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - { name: {{ $variable }}, value: {{ quote $value }} }
            {{- end }}
          ports:
            - { name: http, containerPort: 7701 }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
          # A node answers no request while it checks or repairs a large store, which must not be interrupted.
          livenessProbe:
            tcpSocket: { port: http }
            periodSeconds: 30
            failureThreshold: 10
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if .Values.setup }}
            - { name: setup, mountPath: /setup, readOnly: true }
            {{- end }}
            {{- if $isSingle }}
            - { name: single, mountPath: /scale-up-with-helm, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if .Values.setup }}
        - { name: setup, configMap: { name: {{ $name }}-setup } }
        {{- end }}
        {{- if $isSingle }}
        - { name: single, configMap: { name: {{ $name }}-single } }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
