"""Maintenance that the servers keep, as opposed to the maintenance mode of one agent."""
