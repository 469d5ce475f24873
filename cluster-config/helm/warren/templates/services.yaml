# DNS names of the individual nodes. They must resolve before the pods are ready, because the nodes
# become ready only after connecting to each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "warren.name" . }}-nodes
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "warren.selector" . | nindent 4 }}
  ports:
    - {name: links, port: 7671, protocol: UDP}
    - {name: http, port: 15672}
    {{- if and .Values.serviceMonitor.enabled .Values.serviceMonitor.queues }}
    - {name: metrics, port: 15692}
    {{- end }}
---
# Client endpoint. Routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector:
    {{- include "warren.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "warren.clientPorts" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name -}} }
    {{- end }}
