{{- /* Reused values may lack this section. */}}
{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- $name := include "warren.name" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  replicas: {{ min 1 .Values.replicas }}
  # During a rollout, the old follower covers the new one's full backup.
  minReadySeconds: {{ int $backup.overlapSeconds }}
  progressDeadlineSeconds: {{ add (int $backup.overlapSeconds) 600 }}
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-backup
  template:
    metadata:
      # With the name of the nodes, the Services and the disruption budget would select this pod.
      labels:
        {{- merge (dict "app.kubernetes.io/name" (print $name "-backup")) (include "warren.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      containers:
        - name: backup
          {{- include "warren.image" . | nindent 10 }}
          command:
            - warrenctl
            - backup
            - follow
            - {{ $backup.destination | required "set backup.destination to s3://BUCKET/PREFIX" | quote }}
            {{- range $option, $value := pick $backup "interval" "keep" }}
            - {{ printf "--%s=%s" $option $value | quote }}
            {{- end }}
          envFrom:
            - secretRef:
                name: {{ $backup.s3Secret | required "set backup.s3Secret to a Secret with the AWS_* variables" | quote }}
          env:
            - {name: WARREN_URL, value: "http://{{ $name }}:15672"}
            {{- range $variable, $key := dict "USER" "username" "PASSWORD" "password" }}
            - name: WARREN_{{ $variable }}
              valueFrom:
                secretKeyRef:
                  name: {{ $backup.loginSecret | default (include "warren.adminSecret" $) | quote }}
                  key: {{ $key }}
            {{- end }}
            - {name: WARREN_BACKUP_KEY_FILE, value: /etc/warren-backup/backup.key}
            {{- if $backup.caSecret }}
            - {name: AWS_CA_BUNDLE, value: /etc/warren-backup-ca/ca.crt}
            {{- end }}
          {{- with $backup.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: key, mountPath: /etc/warren-backup}
            {{- if $backup.caSecret }}
            - {name: ca, mountPath: /etc/warren-backup-ca}
            {{- end }}
      volumes:
        - name: key
          secret:
            secretName: {{ $backup.keySecret | required "set backup.keySecret to a Secret with backup.key" | quote }}
            defaultMode: 0440
        {{- with $backup.caSecret }}
        - name: ca
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
{{- if and .Values.replicas (or .Values.alerts.enabled .Values.serviceMonitor.enabled) }}
---
# WarrenBackupStale cannot know of a follower that has never reached the cluster.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.alerts.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: {{ $name }}-backup
      rules:
        - alert: WarrenBackupAbsent
          expr: absent(warren_backup_stored_timestamp_seconds{namespace="{{ .Release.Namespace }}", pod=~"{{ $name }}-[0-9]+"})
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "No backup follower reaches {{ .Release.Namespace }}/{{ $name }}"
            description: "Run `kubectl logs -n {{ .Release.Namespace }} deployment/{{ $name }}-backup` for the cause."
{{- end }}
{{- end }}
