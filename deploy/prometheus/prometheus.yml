# An example configuration for Prometheus. Put alerts.yml next to it, and list your own nodes.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # Use one job for each network, and begin its name with gossip-cdn. The rules and the dashboard rely on both.
  - job_name: gossip-cdn
    # This file holds one line, ID:SECRET, of a key from `gossip-cdn key create prometheus --may metrics`.
    # Open nodes need no key.
    authorization:
      credentials_file: gossip-cdn.key
    # Use https if the nodes have certificates. They refuse a key that arrives unencrypted from a public address.
    scheme: http
    # List each node by its own address, not through a load balancer.
    static_configs:
      - targets: ["10.0.0.2:7701", "10.0.0.3:7701", "10.0.0.4:7701"]
