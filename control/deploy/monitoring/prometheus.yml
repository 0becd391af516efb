# Scrapes one cluster. The master also reports its workers, so it is the only target.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert CitiusMasterDown relies on this name.
  - job_name: citius
    authorization:
      # From `citius user add prometheus --role monitor` and `citius token add prometheus`.
      credentials_file: prometheus.token
    # For a master on another machine, after `citius tls ca > citius-ca.pem`:
    # scheme: https
    # tls_config: { ca_file: citius-ca.pem }
    static_configs:
      - targets: ["127.0.0.1:7702"]
