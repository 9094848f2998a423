"""The firewall tables with which ``lictor run -close-port`` closes a program's port."""
