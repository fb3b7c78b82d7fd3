# A three-node cluster that tolerates the loss of one node. Deploy it with `kubectl apply -f deploy/kubernetes.yaml`.
# Clients inside Kubernetes connect to dohle:9092. Your Kubernetes cluster must be able to pull the image.
apiVersion: v1
kind: Service
metadata:
  name: dohle
  labels: {app.kubernetes.io/name: dohle}
spec:
  selector: {app.kubernetes.io/name: dohle}
  ports:
    - {name: kafka, port: 9092}
---
# A headless Service for all pods, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: dohle-nodes
  labels: {app.kubernetes.io/name: dohle}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: dohle}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9094}
---
# Each node gets a stable address that works before the node is ready, which is when the nodes discover each other. Pod
# DNS names are not used, because after a restart they resolve to the previous pod for up to 30 s.
apiVersion: v1
kind: Service
metadata:
  name: dohle-0
  labels: {app.kubernetes.io/name: dohle}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-0}
  ports: [{name: kafka, port: 9092}, {name: peer, port: 9093}, {name: admin, port: 9094}]
---
apiVersion: v1
kind: Service
metadata:
  name: dohle-1
  labels: {app.kubernetes.io/name: dohle}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-1}
  ports: [{name: kafka, port: 9092}, {name: peer, port: 9093}, {name: admin, port: 9094}]
---
apiVersion: v1
kind: Service
metadata:
  name: dohle-2
  labels: {app.kubernetes.io/name: dohle}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-2}
  ports: [{name: kafka, port: 9092}, {name: peer, port: 9093}, {name: admin, port: 9094}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dohle
  labels: {app.kubernetes.io/name: dohle}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dohle}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dohle
  labels: {app.kubernetes.io/name: dohle}
spec:
  serviceName: dohle-nodes
  # Before you add a replica, add a Service like dohle-2 for it.
  replicas: 3
  # Pods must start in parallel, because no node becomes ready until a majority is running.
  podManagementPolicy: Parallel
  # In a rolling update, gives a node time to regain its leaderships and its clients before the next one stops.
  minReadySeconds: 25
  selector:
    matchLabels: {app.kubernetes.io/name: dohle}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dohle}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Long enough for the preStop wait, followed by the transfer of the node's leaderships.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: dohle}
      containers:
        - name: dohle
          image: dohle
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DOHLE_SEEDS
              value: dohle-0:9093,dohle-1:9093,dohle-2:9093
            - name: DOHLE_PEER_ADVERTISED
              value: $(POD):9093
            - name: DOHLE_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD).$(NAMESPACE).svc:9092
            - name: DOHLE_DEFAULT_REPLICATION_FACTOR
              value: "3"
            - name: DOHLE_MIN_INSYNC_REPLICAS
              value: "2"
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: peer, containerPort: 9093}
            - {name: admin, containerPort: 9094}
          # A starting node waits indefinitely for its cluster. During that time it is live but not ready.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            initialDelaySeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # In a rolling update, waits until the previously restarted node has caught up.
                command: [dohle, cluster, status, --wait, --timeout, "60"]
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dohle}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
