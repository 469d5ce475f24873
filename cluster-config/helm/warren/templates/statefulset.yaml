{{- $name := include "warren.name" . -}}
{{- $definitions := include "warren.definitionsSecret" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # The nodes bootstrap the cluster together, so the pods must start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "warren.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "warren.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- /* Nodes read these at startup. Scaling changes only initial_size, and restarts no pod. */}}
        {{- $config := regexReplaceAll "(?m)^initial_size = .*$" (include "warren.toml" .) "" }}
        checksum/config: {{ list $config .Values.definitions.content | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Covers the preStop hook with its last request, and then 60 s for the shutdown.
      terminationGracePeriodSeconds: {{ add .Values.preStopTimeoutSeconds 90 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "affinity" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      # A second spread constraint would have no effect on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "warren.selector" . | nindent 20 }}
      {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ quote .Values.zones.topologyKey }}
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              {{- include "warren.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: warren
          {{- include "warren.image" . | nindent 10 }}
          env:
            {{- range $variable, $key := dict "USER" "username" "PASSWORD" "password" }}
            - name: WARREN_DEFAULT_{{ $variable }}
              valueFrom:
                secretKeyRef:
                  name: {{ include "warren.adminSecret" $ | quote }}
                  key: {{ $key }}
                  optional: {{ and $.Values.auth.optional (not (include "warren.jobSecrets" $ | fromYaml).ADMIN) }}
            {{- end }}
            # Not in the ConfigMap, which pods of an older release also read during a rollout.
            - name: WARREN_CLUSTER_FIRST_THREAD_PORT
              value: {{ quote .Values.firstThreadPort }}
            {{- if .Values.zones.enabled }}
            - name: WARREN_NODE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: {{ printf "metadata.labels['%s']" .Values.zones.topologyKey | quote }}
            {{- end }}
            {{- if and .Values.stream.enabled (not (dig "stream" "advertised_host" "" .Values.config)) }}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: WARREN_STREAM_ADVERTISED_HOST
              value: $(POD_NAME).{{ $name }}-nodes.{{ .Release.Namespace }}.svc
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $name, $port := include "warren.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port -}} }
            {{- end }}
            - {name: links, containerPort: 7671, protocol: UDP}
          # Delays SIGTERM until no quorum depends on this node.
          lifecycle:
            preStop:
              exec:
                command: [warrenctl, cluster, prepare-stop, --timeout, {{ int .Values.preStopTimeoutSeconds | quote }}]
          # Checks only that the process responds, regardless of cluster state, so that a
          # partitioned node is not killed.
          startupProbe:
            httpGet: {path: /api/auth, port: http}
            periodSeconds: 2
            # In effect no limit: a restart would begin a long recovery again.
            failureThreshold: 1000000
          livenessProbe:
            httpGet: {path: /api/auth, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Checks that the node is serving clients and has caught up after its start. Rollouts and
          # the disruption budget wait for that.
          readinessProbe:
            httpGet: {path: "/api/health?caught_up=true", port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/warren}
            - {name: configuration, mountPath: /etc/warren}
            - {name: certificates, mountPath: /etc/warren-certificates}
            {{- if .Values.clientTls.existingSecret }}
            - {name: client-tls, mountPath: /etc/warren-client-tls}
            {{- end }}
            {{- if $definitions }}
            - {name: definitions, mountPath: /etc/warren-definitions}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: configuration
          configMap:
            name: {{ $name }}
        {{- $secrets := dict "certificates" (include "warren.certificateSecret" .) "client-tls" .Values.clientTls.existingSecret "definitions" $definitions }}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
