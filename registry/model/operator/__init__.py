"""Operator requests and their results.

A request states what its sender must know. Its handler declares the rest, with ``@operation``
(``registry/server/operations/declarations.py``).

Source: ``/v1/operator`` as observed on Consul 1.8.7; autopilot state as documented for 1.9.
"""
