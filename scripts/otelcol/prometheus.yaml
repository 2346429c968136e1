# Adds up delta points in memory, and serves the totals at $EXPORTER_ADDR/metrics.
receivers:
  otlp:
    protocols:
      http:
        endpoint: ${env:RECEIVER_ADDR}
processors:
  delta_to_cumulative:
    max_stale: 1h
exporters:
  prometheus:
    endpoint: ${env:EXPORTER_ADDR}
    metric_expiration: 1h
service:
  pipelines:
    metrics:
      receivers: [otlp]
      processors: [delta_to_cumulative]
      exporters: [prometheus]
