# Unit tests for service-alerts.yml: promtool test rules service-alerts_test.yml
rule_files: [service-alerts.yml]
evaluation_interval: 1m
tests:
  - name: ServiceFailing fires
    interval: 1m
    input_series:
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="200"}'
        values: 0+970x40
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="503",error_type="503"}'
        values: 0+20x40
      - series: 'http_server_request_duration_seconds_count{job="shop",error_type="Timeout"}'
        values: 0+10x40
    alert_rule_test:
      - alertname: ServiceFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations: {summary: 3% of the requests of shop fail.}
  - name: ServiceFailing is quiet
    interval: 1m
    input_series:
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="404",error_type="x"}'
        values: 0+995x40
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="503"}'
        values: 0+5x40
      - series: 'http_server_request_duration_seconds_count{job="idle",http_response_status_code="503"}'
        values: 7x40
    alert_rule_test:
      - {alertname: ServiceFailing, eval_time: 30m, exp_alerts: []}

  - name: ServiceWithoutRequests fires
    interval: 1m
    input_series:
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="200"}'
        values: 0+100x20 2000x20
    alert_rule_test:
      - {alertname: ServiceWithoutRequests, eval_time: 29m, exp_alerts: []}
      - alertname: ServiceWithoutRequests
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations: {summary: shop has reported no requests for ten minutes.}
  - name: ServiceWithoutRequests is quiet
    interval: 1m
    input_series:
      # The only recent request has created a new series.
      - series: 'http_server_request_duration_seconds_count{job="rare",http_response_status_code="200"}'
        values: 0+1x10 10x30
      - series: 'http_server_request_duration_seconds_count{job="rare",http_response_status_code="404"}'
        values: _x25 1x15
      - series: 'http_server_request_duration_seconds_count{job="retired",http_response_status_code="200"}'
        values: 500x40
      # Prometheus can no longer scrape Quipu.
      - series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="200"}'
        values: 0+100x15 stale
    alert_rule_test:
      - {alertname: ServiceWithoutRequests, eval_time: 30m, exp_alerts: []}
