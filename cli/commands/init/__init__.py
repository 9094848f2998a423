"""``lictor init``: a folder for each host of a secured cluster, and its tokens."""
