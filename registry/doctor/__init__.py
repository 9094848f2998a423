"""The checks of ``lictor doctor``: pure functions from facts about a cluster to findings."""
