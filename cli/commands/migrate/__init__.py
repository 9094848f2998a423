"""``lictor migrate``."""
