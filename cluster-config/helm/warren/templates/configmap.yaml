apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
data:
  # The same for all pods. Each node is named after its pod.
  warren.toml: |
    {{- include "warren.toml" . | trim | nindent 4 | replace "\n    \n" "\n\n" }}
