"""A fleet's load: what a change costs when many watch, and what a flood costs other callers.

Every cluster is durable and denies by default, and every measured request carries an ordinary
token. ``python -m bench.fleet_load --help`` lists the groups of rows.
"""
