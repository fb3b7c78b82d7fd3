# The Helm chart of Dohle. docs/kubernetes.md explains how to use it.
apiVersion: v2
name: dohle
description: A Kafka-compatible broker cluster in one binary
type: application
version: 0.9.0
appVersion: 0.9.0
# ValidatingAdmissionPolicy is stable since 1.30.
kubeVersion: ">=1.30.0-0"
