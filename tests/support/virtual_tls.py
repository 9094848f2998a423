"""Has simulated agents check the validity of certificates by their own clocks.

OpenSSL uses the real clock, by which a certificate that a simulated server issues has expired.
"""

import ssl
from weakref import WeakSet

from lictor.registry.hosts import agent_ca
from lictor.runtime.tls import ObservedContext

NO_CHECK_TIME = 0x200000
"""OpenSSL's ``X509_V_FLAG_NO_CHECK_TIME``."""

_worlds = WeakSet()


def use_virtual_time(world):
    """Apply to the agents of ``world``, and to no others."""
    _worlds.add(world)
    ObservedContext.wrap_bio = _wrap_bio


def _wrap_bio(context, *args, **options):
    world = next((each for each in _worlds if each.loop.is_running()), None)
    if world is None:
        return ssl.SSLContext.wrap_bio(context, *args, **options)
    context.verify_flags |= NO_CHECK_TIME
    context.sslobject_class = _Checked
    stream = ssl.SSLContext.wrap_bio(context, *args, **options)
    owner = world.loop.owner.get()
    stream.clock = world.host(owner[0] if owner else next(iter(world.hosts))).runtime.clock
    return stream


class _Checked(ssl.SSLObject):
    def do_handshake(self):
        super().do_handshake()
        if not self.getpeercert():
            return
        peer, now = self.getpeercert(binary_form=True), self.clock.wall()

        def is_valid(certificate):
            facts = agent_ca.inspect(certificate)
            return facts.begins_at <= now < facts.expires_at

        if not is_valid(peer) or not any(map(is_valid, self.context.get_ca_certs(True))):
            error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "expired in virtual time")
            error.verify_code = 10
            error.verify_message = "certificate has expired, or is not yet valid"
            raise error
