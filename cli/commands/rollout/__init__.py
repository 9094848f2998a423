"""``lictor rollout``: a canary release that undoes itself, over the public API."""
