"""Keeps the tests' runs of ``lictor run`` out of this machine's own firewall.

As root, ``lictor run`` closes ports by default. Outside the namespaces that tests make, it is
therefore started without CAP_NET_ADMIN, as an ordinary user would start it.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lictor.runtime.linux.capabilities import drop_net_admin, has_net_admin

WITHOUT_NET_ADMIN = ("setpriv", "--bounding-set=-net_admin", "--inh-caps=-net_admin")
"""A prefix for a command."""


def is_at_risk():
    """Whether a child of this thread could change the firewall of the test's own network."""
    own = Path("/proc/thread-self/ns/net")
    return own.exists() and own.samefile("/proc/self/ns/net") and has_net_admin()


def spare_firewall(start, *arguments, **options):
    """Call ``start``, so that the processes that it starts cannot change that firewall."""
    if not is_at_risk():
        return start(*arguments, **options)
    with ThreadPoolExecutor(1) as thread:  # a capability belongs to a thread
        thread.submit(drop_net_admin).result()
        return thread.submit(start, *arguments, **options).result()
