"""Gateways: what each kind reads from the agent, and the resources that it gets."""
