# Locks the cluster of kubernetes.yaml: clients need TLS and a login, and nodes authenticate each other. To deploy it:
#
#   dohle secret create cluster.secret
#   kubectl create secret generic dohle --from-file=cluster.secret
#   kubectl apply -k deploy
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - kubernetes.yaml
  - kubernetes-network-policy.yaml
patches:
  - target: {kind: StatefulSet, name: dohle}
    patch: |
      - op: add
        path: /spec/template/spec/volumes/0
        # The file belongs to root and to the pod's fsGroup, so the node reads it through the group's permission.
        value: {name: secret, secret: {secretName: dohle, defaultMode: 0440}}
      # The whole directory is mounted, because Kubernetes never updates a file that is mounted with subPath.
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/1
        value: {name: secret, mountPath: /run/dohle, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: DOHLE_SECRET_FILE, value: /run/dohle/cluster.secret}
      # Clients bootstrap from the Service `dohle`, so each node's certificate must also have that Service's names.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: DOHLE_CERTIFICATE_HOSTS
          value: dohle,dohle.$(NAMESPACE),dohle.$(NAMESPACE).svc,dohle.$(NAMESPACE).svc.cluster.local
