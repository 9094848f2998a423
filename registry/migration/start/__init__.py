"""``lictor migrate plan`` and ``start``: the checks of both clusters, and the import."""
