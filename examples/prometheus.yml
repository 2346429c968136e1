# Scrapes the shop's replicas, as it would without Quipu.
scrape_configs:
  - job_name: shop
    scrape_interval: 2s # short, for the demonstration
    static_configs:
      - targets: [127.0.0.1:8101, 127.0.0.1:8102, 127.0.0.1:8103]
