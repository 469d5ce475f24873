{{/* The name of the objects. The limit leaves room for the suffix of a StatefulSet's revision. */}}
{{- define "warren.name" -}}
{{- $name := contains "warren" .Release.Name | ternary .Release.Name (print .Release.Name "-warren") -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 50 | trimAll "-" -}}
{{- end }}

{{/* A StatefulSet's selector is immutable, so another label here would break every upgrade. */}}
{{- define "warren.selector" -}}
app.kubernetes.io/name: {{ include "warren.name" . }}
{{- end }}

{{- define "warren.labels" -}}
{{ include "warren.selector" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "warren.adminSecret" -}}
{{ .Values.auth.existingSecret | default (print (include "warren.name" .) "-admin") }}
{{- end }}

{{- define "warren.certificateSecret" -}}
{{- $suffix := .Values.tls.certManager.enabled | ternary "-peer-tls" "-certificates" -}}
{{ .Values.tls.existingSecret | default (print (include "warren.name" .) $suffix) }}
{{- end }}

{{- define "warren.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
image: {{ print .Values.image.repository ":" $tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy | default (eq $tag "latest" | ternary "Always" "IfNotPresent") }}
{{- end }}

{{/* The Secrets that secrets-job.yaml fills. With access to a cluster, even an empty list is an object. */}}
{{- define "warren.jobSecrets" -}}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "") }}
{{- if not (or .Values.auth.existingSecret .Values.auth.password) }}
ADMIN: {{ include "warren.adminSecret" . }}
{{- end }}
{{- if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled) }}
CA: {{ include "warren.name" . }}-ca
CERTIFICATES: {{ include "warren.certificateSecret" . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Empty if there are no definitions. */}}
{{- define "warren.definitionsSecret" -}}
{{- if .Values.definitions.content -}}
{{ include "warren.name" . }}-definitions
{{- else -}}
{{ .Values.definitions.existingSecret }}
{{- end -}}
{{- end }}

{{/* The ports of the enabled listeners for MQTT and STOMP, by section. Reused values may lack their keys. */}}
{{- define "warren.protocols" -}}
{{- if (.Values.mqtt).enabled }}
mqtt: {plain: 1883, tls: 8883}
{{- end }}
{{- if (.Values.stomp).enabled }}
stomp: {plain: 61613, tls: 61614}
{{- end }}
{{- if (.Values.webMqtt).enabled }}
web_mqtt: {plain: 15675, tls: 15676}
{{- end }}
{{- if (.Values.webStomp).enabled }}
web_stomp: {plain: 15674, tls: 15673}
{{- end }}
{{- end }}

{{/* The TCP ports for clients, by name. */}}
{{- define "warren.clientPorts" -}}
amqp: 5672
http: 15672
{{- range $section, $ports := include "warren.protocols" . | fromYaml }}
{{ replace "_" "-" $section }}: {{ $ports.plain }}
{{- if $.Values.clientTls.existingSecret }}
{{ replace "_" "-" $section }}-tls: {{ $ports.tls }}
{{- end }}
{{- end }}
{{- if .Values.stream.enabled }}
stream: 5552
{{- end }}
{{- if .Values.clientTls.existingSecret }}
amqps: 5671
https: 15671
{{- if .Values.stream.enabled }}
streams: 5551
{{- end }}
{{- end }}
{{- end }}
