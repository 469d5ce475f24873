{{- /* Refuses values that would be ignored or would cost a quorum. Renders no object. */ -}}
{{- $name := include "warren.name" . }}

{{- if and .Values.tls.existingSecret .Values.tls.certManager.enabled }}
{{- fail "set only one of tls.existingSecret and tls.certManager.enabled" }}
{{- end }}
{{- if and .Values.auth.existingSecret .Values.auth.password }}
{{- fail "set only one of auth.existingSecret and auth.password" }}
{{- end }}
{{- if and .Values.definitions.existingSecret .Values.definitions.content }}
{{- fail "set only one of definitions.existingSecret and definitions.content" }}
{{- end }}

{{- $perPod := fromYaml "{node: {name: 1, zone: 1}, cluster: {first_thread_port: 1, peers: 1}, default: {user: 1, password: 1}}" }}
{{- range $section, $keys := merge (include "warren.managedConfig" . | fromYaml) $perPod }}
{{- range $key, $_ := $keys }}
{{- if hasKey (get $.Values.config $section | default dict) $key }}
{{- fail (printf "the chart manages config.%s.%s; remove it, and see values.yaml" $section $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* An entry that was left over would let the next scale-down pass unchecked. */}}
{{- $nodes := list }}
{{- range until (int .Values.replicas) }}
{{- $node := printf "%s-%d" $name . }}
{{- $nodes = append $nodes $node }}
{{- if has $node $.Values.drainedNodes }}
{{- fail (printf "replicas includes the node %s; remove it from drainedNodes, for example with --set-json 'drainedNodes=[]'" $node) }}
{{- end }}
{{- end }}

{{- /* Only the volumes show the size of a cluster that was stopped or uninstalled. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and .Values.replicas (not (dig "spec" "replicas" 0 $running)) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $node := trimPrefix "data-" .metadata.name }}
{{- if and (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name) (not (has $node (concat $nodes $.Values.drainedNodes))) }}
{{- fail (printf "this leaves out the node %s, whose volume exists; raise replicas, or add the node to drainedNodes if it was drained" $node) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $running .Values.replicas }}
{{- range untilStep (int .Values.replicas) (int $running.spec.replicas) 1 }}
{{- $node := printf "%s-%d" $name . }}
{{- if not (has $node $.Values.drainedNodes) }}
{{- fail (printf "this removes the node %s; run `warrenctl cluster drain %s --wait --yes` first, then add it to drainedNodes" $node $node) }}
{{- end }}
{{- end }}

{{- /* A restarted node would not trust the nodes that still run. */}}
{{- range $running.spec.template.spec.volumes }}
{{- if and (eq .name "certificates") (gt (int $running.spec.replicas) 1) (not $.Values.tls.existingSecret) }}
{{- if ne .secret.secretName (include "warren.certificateSecret" $) }}
{{- fail (printf "the running nodes use the CA in the Secret %s; keep the tls values, or upgrade with replicas=0 first" .secret.secretName) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
