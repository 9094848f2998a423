"""Incidents: operational faults on a lean reference site in virtual time, from one seed.

``faults`` has what goes wrong, ``clients`` what users do meanwhile, and ``recovery`` what must hold
afterwards. ``run`` plays one seed.
"""
