{{- if .Values.podDisruptionBudget.enabled }}
# A shard needs two of its three replicas, so evict one pod at a time in a cluster of any size.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "warren.selector" . | nindent 6 }}
{{- end }}
