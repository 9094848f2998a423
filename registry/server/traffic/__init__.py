"""What the leader makes of the proxies' reports: traffic figures, flows and taps."""
