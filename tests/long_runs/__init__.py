"""``make release-check`` and ``make soak``. ``parts.py`` lists what they run."""
