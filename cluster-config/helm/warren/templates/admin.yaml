{{- if not (or .Values.auth.existingSecret (include "warren.jobSecrets" . | fromYaml).ADMIN) }}
{{- $name := include "warren.adminSecret" . }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $username := b64enc .Values.auth.username }}
{{- $password := b64enc .Values.auth.password | default $stored.password | default (randAlphaNum 32 | b64enc) }}
{{- if and $stored (or (ne $username $stored.username) (ne $password $stored.password)) }}
{{- fail (printf "auth.username and auth.password apply only to a new cluster; change the user with warrenctl, then update the Secret %s to match" $name) }}
{{- end }}
# The volumes outlive the release, and so must the password of the user that they store.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  username: {{ quote $username }}
  password: {{ quote $password }}
{{- end }}
