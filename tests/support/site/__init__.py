"""The reference site: a secured, shared, old and busy cluster on which features are tried.

``layout`` says what is in it, ``base`` builds it and is its interface, and ``load`` keeps it busy.
``processes`` runs it on loopback, and ``simulated`` in virtual time. Only the processes include
the ``ordinary`` programs.
"""
