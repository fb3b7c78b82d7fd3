# The values that the scenario `tiering` adds. Those under `tieredStorage` come from docs/object-stores.md.
tieredStorage:
  url: s3://example-logs/production
  secretName: dohle-s3
settings:
  # With the defaults, an uploaded segment would stay on the disks for up to seven minutes.
  dohle.remote.check.interval.ms: 1000
  log.retention.check.interval.ms: 1000
