# Prometheus alert rules for a Dohle cluster. Add this file to `rule_files`, and scrape every node in the job `dohle`.
#
# The delays are meant to outlast the restart of one node. Increase them if your nodes take longer to catch up.
groups:
  - name: dohle
    rules:
      - alert: DohleNoActiveController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount{job="dohle"}) != 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster does not have exactly one active controller."
          description: "Failed leaders cannot be replaced. Run `dohle explain cluster`."

      - alert: DohlePartitionsOffline
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount{job="dohle"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions have no leader."
          description: "Clients can neither read nor write them. Run `dohle explain cluster`."

      - alert: DohlePartitionsUnderMinIsr
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount{job="dohle"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions have fewer in-sync replicas than min.insync.replicas."
          description: "They reject writes with acks=all. Run `dohle explain cluster`."

      - alert: DohleLogDirectoryFailed
        expr: kafka_log_logmanager_offlinelogdirectorycount{job="dohle"} > 0
        labels:
          severity: critical
        annotations:
          summary: "A log directory of {{ $labels.instance }} has failed."
          description: "Search the node's log for the event log_dir.failed."

      - alert: DohleLogDirectoryStalled
        expr: dohle_stalled_log_dirs{job="dohle"} > 0
        labels:
          severity: critical
        annotations:
          summary: "A log directory of {{ $labels.instance }} does not respond."
          description: "Other nodes take over where possible. Check the disk, and run `dohle explain cluster`."

      - alert: DohleReplicaDamaged
        expr: dohle_damaged_replicas{job="dohle"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have a damaged log."
          description: "They have not been repaired from another replica. Run `dohle explain cluster`."

      - alert: DohleUncleanLeaderElection
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total{job="dohle"}[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "A replica that was out of sync became a leader."
          description: "Committed records may have been lost. Run `dohle events`."

      - alert: DohleNodeDown
        expr: up{job="dohle"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "The node is down, is unreachable or rejects the credentials. Run `dohle explain cluster`."

      - alert: DohleBrokerFenced
        expr: max by (job) (kafka_controller_kafkacontroller_fencedbrokercount{job="dohle"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} brokers are fenced."
          description: "A fenced broker leads no partitions. Run `dohle explain cluster`."

      - alert: DohlePartitionsUnderReplicated
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions{job="dohle"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions have a replica that is out of sync."
          description: "They tolerate fewer failures than intended. Run `dohle explain cluster`."

      - alert: DohleReplicasOffline
        expr: kafka_server_replicamanager_offlinereplicacount{job="dohle"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use {{ $value }} of its replicas."
          description: "Check the node's disks and its log."

      - alert: DohleStrayReplicas
        expr: dohle_stray_replicas{job="dohle"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} replicas that the metadata does not list."
          description: "They use disk space until you adopt or purge them."

      - alert: DohleCertificateExpiring
        expr: dohle_tls_certificate_expiry_seconds{job="dohle"} - time() < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires within 14 days."
          description: "Clients cannot connect after it has expired. Replace the certificate files."

      # A lag of 1 is ignored, because it may be only the marker that ends a transaction.
      - alert: DohleConsumerGroupStalled
        expr: |
          max by (job, consumergroup, topic, partition) (kafka_consumergroup_lag{job="dohle"}) > 1
          and
          max by (job, consumergroup, topic, partition) (kafka_consumergroup_current_offset{job="dohle"})
            == max by (job, consumergroup, topic, partition) (kafka_consumergroup_current_offset{job="dohle"} offset 5m)
          and on (job, consumergroup)
          kafka_consumergroup_members{job="dohle"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Group {{ $labels.consumergroup }} makes no progress in {{ $labels.topic }}-{{ $labels.partition }}."
          description: "The group has members and lag, but its offset does not change. Run `dohle explain group`."
