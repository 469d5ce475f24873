{{- /*
Argo CD and `helm template` cannot read the stored Secrets, so random values would change at each
sync. For them, the Secrets are rendered without those values, and a Job fills them in the cluster.
*/}}
{{- $name := include "warren.name" . }}
{{- $secrets := include "warren.jobSecrets" . | fromYaml }}
{{- if $secrets }}
{{- range $variable, $secret := $secrets }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
{{- if eq $variable "ADMIN" }}
data:
  username: {{ b64enc $.Values.auth.username | quote }}
{{- end }}
---
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-secrets
  labels:
    {{- include "warren.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-secrets
  labels:
    {{- include "warren.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ values $secrets | sortAlpha | toJson }}
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-secrets
  labels:
    {{- include "warren.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-secrets}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-secrets}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so other values need another name.
  name: {{ $name }}-init-{{ list .Values .Chart.Version .Chart.AppVersion | toJson | sha256sum | trunc 7 }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
  annotations:
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  ttlSecondsAfterFinished: 3600
  # The pod has none of the chart's labels, because the Services would select it.
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-secrets
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      containers:
        - name: create-secrets
          {{- include "warren.image" . | nindent 10 }}
          workingDir: /tmp
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/create-secrets.sh" | trim | nindent 14 }}
            - create-secrets
            {{- range until (int .Values.replicas) }}
            - {{ $name }}-{{ . }}
            {{- end }}
          env:
            - {name: ACCOUNT_DIR, value: /var/run/secrets/kubernetes.io/serviceaccount}
            {{- range $variable, $secret := $secrets }}
            - {name: {{ $variable }}, value: {{ quote $secret -}} }
            {{- end }}
          resources:
            limits: {cpu: 500m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: work, mountPath: /tmp}
      volumes:
        - name: work
          emptyDir: {medium: Memory}
{{- end }}
