"""The agent CA and the credentials of hosts (``docs/decisions/0027``). Sans-IO."""
