# Scrapes the counters of the tenant "default" through Quipu's load balancer.
scrape_configs:
  - job_name: quipu-counters
    scrape_interval: 1s # short, for the demonstration
    metrics_path: /v1/tenants/default/metrics
    honor_labels: true # keep each series' own job label
    static_configs:
      - targets: [127.0.0.1:8080]
