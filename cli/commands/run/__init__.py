"""``lictor run``: its flags, and the options that it passes to its process."""
