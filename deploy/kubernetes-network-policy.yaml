# Generated from the chart in deploy/helm. To update, run: deploy/generate-manifest.sh
---
# Limits who can connect to the nodes. It has an effect only if the network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dohle
  labels:
    app.kubernetes.io/name: dohle
    app.kubernetes.io/instance: dohle
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: dohle
      app.kubernetes.io/instance: dohle
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    # Only other nodes may use the peer port.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: dohle
              app.kubernetes.io/instance: dohle
              app.kubernetes.io/component: node
      ports: [{port: 9093}]
    # The ports for clients are open to this namespace, and to namespaces with the label dohle-client=true. The
    # kubelet's probes need no rule.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {dohle-client: "true"}
      ports: [{port: 9092}, {port: 9094}]
