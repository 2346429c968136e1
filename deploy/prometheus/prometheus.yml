# An example Prometheus configuration for a cluster with tokens and TLS. Create the token with:
#
#   quipu token create prometheus --auth-file tokens.json --permission read --tenant _node >quipu.token
#
# Then copy tokens.json to every node. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: quipu # alerts.yml depends on this name
    scheme: https
    tls_config:
      ca_file: quipu-ca.pem
      # If the nodes' certificate does not include the host names in targets, give a name that it does include.
      #server_name: quipu.example
    authorization:
      credentials_file: quipu.token
    static_configs:
      # List each node, not the load balancer.
      - targets: [db1:8080, db2:8080, db3:8080]
        labels: {cluster: production}
