"""The firewall tables with which ``lictor run`` closes a program's port."""
