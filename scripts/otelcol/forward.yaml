# Batches the metrics of all senders, and forwards them to $EXPORT_URL as the tenant $TENANT.
receivers:
  otlp:
    protocols:
      http:
        endpoint: ${env:RECEIVER_ADDR}
exporters:
  otlp_http:
    endpoint: ${env:EXPORT_URL}
    headers:
      X-Scope-OrgID: ${env:TENANT}
    timeout: 3m
    retry_on_failure:
      initial_interval: 100ms
    sending_queue:
      wait_for_result: true # a sender's export ends only when its batch has been forwarded
      batch:
        flush_timeout: 100ms
service:
  pipelines:
    metrics:
      receivers: [otlp]
      exporters: [otlp_http]
