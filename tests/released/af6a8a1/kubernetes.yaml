# A three-node cluster in one Kubernetes namespace. First push the image
# (cluster-config/container/Dockerfile) to a registry that Kubernetes can pull from. Then create the
# certificates and apply this file:
#   cluster-config/make-certificates certificates warren-0 warren-1 warren-2
#   kubectl create secret generic warren-certificates --from-file=certificates/ca.pem \
#     $(for n in 0 1 2; do for f in pem key; do
#       echo --from-file=certificates/warren-$n.$f; done; done)
#   kubectl apply -f cluster-config/kubernetes/warren.yaml
# The guest user can log in only from inside a pod, so create a user first:
#   kubectl exec warren-0 -- warrenctl user declare admin --tags administrator --new-password SECRET
apiVersion: v1
kind: ConfigMap
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
data:
  # The same for all pods. Each node is named after its pod.
  warren.toml: |
    [node]
    data_dir = "/var/lib/warren"

    [amqp]
    listen = "0.0.0.0:5672"

    [http]
    listen = "0.0.0.0:15672"

    [cluster]
    listen = "0.0.0.0:7671"
    # The SRV records of the port "links" of the headless Service.
    peers_dns = "_links._udp.warren-nodes"
    # The number of replicas at the first start. It need not change when the cluster grows.
    initial_size = 3

    [tls]
    ca = "/etc/warren-certificates/ca.pem"
    certificate = "/etc/warren-certificates/{node}.pem"
    key = "/etc/warren-certificates/{node}.key"

    [log]
    format = "json"
---
# DNS names of the individual nodes. They must resolve before the pods are ready, because the nodes
# become ready only after connecting to each other.
apiVersion: v1
kind: Service
metadata:
  name: warren-nodes
  labels: {app.kubernetes.io/name: warren}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: warren}
  ports:
    - {name: links, port: 7671, protocol: UDP}
    - {name: http, port: 15672}
---
# Client endpoint. Routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  selector: {app.kubernetes.io/name: warren}
  ports:
    - {name: amqp, port: 5672, targetPort: amqp}
    - {name: http, port: 15672, targetPort: http}
---
# A quorum needs two of the three nodes, so evict at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: warren}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  serviceName: warren-nodes
  replicas: 3
  # The nodes bootstrap the cluster together, so the pods must start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: warren}
  template:
    metadata:
      labels: {app.kubernetes.io/name: warren}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "15672"
        prometheus.io/path: /metrics
    spec:
      # Allows time for a stopping node to hand over its leaderships.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: warren}
      containers:
        - name: warren
          image: warren:latest
          imagePullPolicy: IfNotPresent
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: http, containerPort: 15672}
            - {name: links, containerPort: 7671, protocol: UDP}
          # Checks only that the process responds, regardless of cluster state, so that a
          # partitioned node is not killed.
          startupProbe:
            httpGet: {path: /api/auth, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /api/auth, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Checks that the node is serving clients.
          readinessProbe:
            httpGet: {path: /api/health, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/warren}
            - {name: configuration, mountPath: /etc/warren}
            - {name: certificates, mountPath: /etc/warren-certificates}
      volumes:
        - name: configuration
          configMap: {name: warren}
        - name: certificates
          secret: {secretName: warren-certificates, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
