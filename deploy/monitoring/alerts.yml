# Prometheus alert rules for a Dohle cluster. Add this file to `rule_files`, and scrape every node in the job `dohle`.
#
# The nodes decide what is wrong, and export it as `dohle_findings`, so an alert always agrees with `dohle status`.
# Every node reports on the whole cluster, which is why the rules take the maximum. Advice causes no alert.
#
# The delays are meant to outlast the restart of one node. Increase them if your nodes take longer to catch up.
groups:
  - name: dohle
    rules:
      - alert: DohleCriticalFinding
        expr: max by (job, id) (dohle_findings{job="dohle", severity="critical"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster has the critical finding {{ $labels.id }}."
          description: "Clients are failing, or records are at risk. Run `dohle status` to see what to do."

      - alert: DohleWarningFinding
        expr: max by (job, id) (dohle_findings{job="dohle", severity="warning", id!="remote_objects_kept"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has the warning {{ $labels.id }}."
          description: "The cluster needs attention. Run `dohle status` to see what to do."

      # This warning follows an ordinary restart and never ends by itself, so its alert names the remedy.
      - alert: DohleRemoteObjectsKept
        expr: max by (job, id) (dohle_findings{job="dohle", id="remote_objects_kept"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "All brokers were stopped or suspended at the same time, so the remote store keeps unused records."
          description: "Clients are not affected. Unless this is a clone of a needed cluster, run `dohle remote claim`."

      # No finding can report this, because Prometheus may be unable to scrape any node.
      - alert: DohleNodeDown
        expr: up{job="dohle"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "The node is down, is unreachable or rejects the credentials. Run `dohle status`."

      # The finding about a store that fails only now and then comes and goes, so it may never outlast the delay above.
      - alert: DohleRemoteStoreErrors
        expr: >-
          sum by (job, instance) (rate(dohle_remote_request_errors_total{job="dohle"}[15m]))
          / sum by (job, instance) (rate(dohle_remote_requests_total{job="dohle"}[15m])) > 0.05
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the requests from {{ $labels.instance }} to the remote store fail."
          description: "Uploads and reads of old records are delayed. Run `dohle remote status` to see the last error."
