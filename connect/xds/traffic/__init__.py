"""What the agent learns from Envoy's access logs, and reports to the servers."""
