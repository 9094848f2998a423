"""``lictor host``."""
