"""The log files, syslog and audit file of an agent."""
