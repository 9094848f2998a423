"""What a service manager needs from the agent."""
