{{/* The keys of warren.toml that the other objects rely on. */}}
{{- define "warren.managedConfig" -}}
{{- $hasClientTls := .Values.clientTls.existingSecret -}}
node:
  data_dir: /var/lib/warren
amqp:
  listen: 0.0.0.0:5672
  {{- if $hasClientTls }}
  tls_listen: 0.0.0.0:5671
  {{- end }}
http:
  listen: 0.0.0.0:15672
  {{- if $hasClientTls }}
  tls_listen: 0.0.0.0:15671
  {{- end }}
{{- if and .Values.serviceMonitor.enabled .Values.serviceMonitor.queues }}
metrics:
  listen: 0.0.0.0:15692
{{- end }}
{{- if .Values.stream.enabled }}
stream:
  listen: 0.0.0.0:5552
  {{- if $hasClientTls }}
  tls_listen: 0.0.0.0:5551
  {{- end }}
{{- end }}
{{- range $section, $ports := include "warren.protocols" . | fromYaml }}
{{ $section }}:
  listen: 0.0.0.0:{{ $ports.plain }}
  {{- if $hasClientTls }}
  tls_listen: 0.0.0.0:{{ $ports.tls }}
  {{- end }}
{{- end }}
cluster:
  listen: 0.0.0.0:7671
  peers_dns: _links._udp.{{ include "warren.name" . }}-nodes
  initial_size: {{ .Values.replicas | default 3 }}
tls:
  {{- if .Values.tls.certManager.enabled }}
  ca: /etc/warren-certificates/ca.crt
  certificate: /etc/warren-certificates/tls.crt
  key: /etc/warren-certificates/tls.key
  {{- else }}
  ca: /etc/warren-certificates/ca.pem
  certificate: /etc/warren-certificates/{node}.pem
  key: /etc/warren-certificates/{node}.key
  {{- end }}
{{- if $hasClientTls }}
client_tls:
  certificate: /etc/warren-client-tls/tls.crt
  key: /etc/warren-client-tls/tls.key
{{- end }}
{{- if include "warren.definitionsSecret" . }}
definitions:
  file: /etc/warren-definitions
{{- end }}
{{- end }}

{{- define "warren.toml" -}}
{{- range $section, $keys := merge (include "warren.managedConfig" . | fromYaml) .Values.config }}

[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ include "warren.tomlValue" (list $value) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Renders the only item of a list. Helm's toToml would turn integers into floats. */}}
{{- define "warren.tomlValue" -}}
{{- if kindIs "map" (first .) -}}
{{- $pairs := list -}}
{{- range $key, $value := first . -}}
{{- $pairs = append $pairs (print (toJson $key) " = " (include "warren.tomlValue" (list $value))) -}}
{{- end -}}
{ {{ join ", " $pairs }} }
{{- else -}}
{{ first . | toJson }}
{{- end -}}
{{- end }}
