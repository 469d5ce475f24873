{{- if .Values.tls.certManager.enabled }}
{{- $name := include "warren.name" . }}
{{- if not .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer-ca
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: Warren CA
  secretName: {{ $name }}-peer-ca
  duration: 87600h
  # With the same key, certificates from before and after a renewal trust each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef:
    name: {{ $name }}-self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-peer-ca
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  ca:
    secretName: {{ $name }}-peer-ca
---
{{- end }}
# All pods of a StatefulSet mount the same Secret, so one certificate names all nodes.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer-tls
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  secretName: {{ include "warren.certificateSecret" . }}
  commonName: warren-node
  dnsNames:
    - warren-node
    {{- range until (int .Values.replicas) }}
    - {{ $name }}-{{ . }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  issuerRef:
    {{- .Values.tls.certManager.issuerRef | default (dict "name" (print $name "-peer-ca")) | toYaml | nindent 4 }}
{{- end }}
