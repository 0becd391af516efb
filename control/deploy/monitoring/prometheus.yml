# Scrapes one cluster. The master also reports its workers, so it is the only target.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert CitiusMasterDown relies on this name.
  - job_name: citius
    authorization:
      # A copy of the file in the home of the master.
      credentials_file: client-token
    # For a master on another machine, after `citius tls ca > citius-ca.pem`:
    # scheme: https
    # tls_config: { ca_file: citius-ca.pem }
    static_configs:
      - targets: ["127.0.0.1:7702"]
