"""The built-in web UI: its files in ``static/``, and the responses that are made of them."""
