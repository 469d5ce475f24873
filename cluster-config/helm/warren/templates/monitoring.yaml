{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Selects only the headless Service, so that each node is scraped once.
  selector:
    matchLabels:
      {{- include "warren.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    # Without a login, the HTTP port shows no metrics that name virtual hosts or queues.
    - port: {{ ternary "metrics" "http" .Values.serviceMonitor.queues }}
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # A pod keeps its name, but not its address, when it is replaced.
      relabelings:
        - &instance {action: replace, sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name], separator: /, targetLabel: instance}
    {{- if .Values.serviceMonitor.queues }}
    - port: metrics
      path: /metrics/detailed
      params: {family: [queue_coarse_metrics, queue_metrics]}
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - *instance
        # Otherwise both endpoints would write the same `up` series.
        - {action: replace, replacement: queues, targetLabel: endpoint}
    {{- end }}
{{- end }}
{{- if .Values.alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.alerts.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/alerts.yml" | required "files/alerts.yml is missing from the chart" | nindent 2 }}
{{- end }}
