"""The review of a write of config entries before it is made: its objections, warnings and notes."""
