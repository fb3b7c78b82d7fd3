# An open cluster of three nodes, on three machines. Set its image, and deploy it with `kubectl apply -f`.
# Clients inside Kubernetes connect to dohle:9092. See docs/kubernetes.md for what only the chart can do.
# Generated from the chart in deploy/helm. To update, run: deploy/generate-manifest.sh
---
# The address from which clients inside Kubernetes bootstrap.
apiVersion: v1
kind: Service
metadata:
  name: dohle
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  selector:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
    app.kubernetes.io/component: node
  ports:
    - {name: kafka, port: 9092}
    - {name: admin, port: 9094}
---
# A headless Service for all pods, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: dohle-nodes
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
    app.kubernetes.io/component: node
  ports: [{name: kafka, port: 9092}, {name: peer, port: 9093}, {name: admin, port: 9094}]
---
# Each node gets a stable address that works before the node is ready, which is when the nodes discover each other. Pod
# DNS names are not used, because after a restart they resolve to the previous pod for up to 30 s.
apiVersion: v1
kind: Service
metadata:
  name: dohle-0
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-0}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9094}
---
apiVersion: v1
kind: Service
metadata:
  name: dohle-1
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-1}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9094}
---
apiVersion: v1
kind: Service
metadata:
  name: dohle-2
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: dohle-2}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9094}
---
# One configuration file for each pod. A pod that loses its volume thus returns under the same node id.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dohle-nodes
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
data:
  dohle-0.properties: |
    node.id=1
  dohle-1.properties: |
    node.id=2
  dohle-2.properties: |
    node.id=3
---
# Allows only one node to be evicted at a time. The next eviction waits until that node has caught up.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dohle
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dohle
      app.kubernetes.io/instance: dohle
      app.kubernetes.io/component: node
---
# The nodes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dohle
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  serviceName: dohle-nodes
  replicas: 3
  # Pods must start in parallel, because no node becomes ready until a majority is running.
  podManagementPolicy: Parallel
  minReadySeconds: 25
  selector:
    matchLabels:
      app.kubernetes.io/name: dohle
      app.kubernetes.io/instance: dohle
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/instance: dohle
        app.kubernetes.io/name: dohle
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Long enough for the preStop wait, followed by the transfer of the node's leaderships.
      terminationGracePeriodSeconds: 660
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: dohle
                  app.kubernetes.io/instance: dohle
                  app.kubernetes.io/component: node
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dohle
              app.kubernetes.io/instance: dohle
              app.kubernetes.io/component: node
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dohle
              app.kubernetes.io/instance: dohle
              app.kubernetes.io/component: node
      containers:
        - name: dohle
          image: "dohle"
          imagePullPolicy: IfNotPresent
          command:
            - dohle
            - server
            - --config=/etc/dohle/$(POD).properties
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
            - name: DOHLE_AUTO_REBALANCE_ENABLE
              value: "true"
            - name: DOHLE_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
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
          # Rollouts and evictions wait until a restarted node is in sync again, however long that takes.
          readinessProbe:
            httpGet: {path: "/readyz?caught-up", port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # This can only delay a stop. After the timeout, the node stops even if that is not safe.
                command: [dohle, node, can-stop, --self, --wait, --timeout, "600"]
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dohle}
            - {name: config, mountPath: /etc/dohle, readOnly: true}
      volumes:
        - {name: config, configMap: {name: dohle-nodes}}
  # Kubernetes keeps these volumes when their pods or the StatefulSet are removed.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
