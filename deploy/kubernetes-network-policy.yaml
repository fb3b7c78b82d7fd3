# Limits who can connect to the nodes of kubernetes.yaml. It has an effect only if the network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dohle
  labels: {app.kubernetes.io/name: dohle}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: dohle}
  policyTypes: [Ingress]
  ingress:
    # Only other nodes may use the peer port.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: dohle}
      ports: [{port: 9093}]
    # The Kafka and admin ports are open to this namespace, and to namespaces with the label dohle-client=true. The
    # kubelet's probes need no rule.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {dohle-client: "true"}
      ports: [{port: 9092}, {port: 9094}]
