{{- if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled (include "warren.jobSecrets" . | fromYaml).CA) }}
{{- /* An upgrade keeps the CA and all certificates, and adds those of new nodes. */}}
{{- $name := include "warren.name" . }}
{{- $secret := include "warren.certificateSecret" . }}
{{- $days := 3650 }}
{{- $files := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $ca := "" }}
{{- if $stored }}
{{- $ca = buildCustomCert (get $stored "ca.pem") (get $stored "ca.key") }}
{{- else if $files }}
{{- fail (printf "the Secret %s exists, but %s-ca with its CA does not; set tls.existingSecret=%s" $secret $name $secret) }}
{{- else }}
{{- $ca = genCA "Warren CA" $days }}
{{- end }}
{{- $files = merge $files (dict "ca.pem" (b64enc $ca.Cert)) }}
{{- range until (int .Values.replicas) }}
{{- $node := printf "%s-%d" $name . }}
{{- if not (hasKey $files (print $node ".pem")) }}
{{- $issued := genSignedCert $node nil (list "warren-node" $node) $days $ca }}
{{- $_ := set $files (print $node ".pem") (b64enc $issued.Cert) }}
{{- $_ := set $files (print $node ".key") (b64enc $issued.Key) }}
{{- end }}
{{- end }}
# No pod mounts the CA's key.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels:
    {{- include "warren.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  ca.pem: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- toYaml $files | nindent 2 }}
{{- end }}
