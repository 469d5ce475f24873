{{- $content := .Values.definitions.content }}
{{- if $content }}
{{- if not (kindIs "string" $content) }}
{{- $content = toJson $content }}
{{- else if not (kindIs "map" (mustFromJson $content)) }}
{{- fail "definitions.content must be a JSON object" }}
{{- end }}
# Definitions can contain passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "warren.definitionsSecret" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
data:
  definitions.json: {{ b64enc $content }}
{{- end }}
