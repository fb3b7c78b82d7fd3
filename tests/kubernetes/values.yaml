# The values with which the scenarios install the chart. The waits are short, so that the scenarios are quick.
image: dohle:test
imagePullPolicy: Never
secretName: dohle
onePodPerMachine: false
rollout: {minReadySeconds: 2, stopTimeoutSeconds: 15}
external: {type: NodePort, domain: outside.test}
schemaRegistry: {enabled: true}
resources:
  requests: {cpu: 10m, memory: 64Mi}
settings:
  # The internal topics have fewer partitions to move.
  offsets.topic.num.partitions: 3
  transaction.state.log.num.partitions: 3
  # Helm would print this number with an exponent, which no node accepts.
  log.segment.bytes: 134217728
