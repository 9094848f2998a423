"""TLS contexts from a ``trustme`` authority."""

import ssl


def server_context(ca, name="localhost", *, verify=False):
    """Presents a certificate for ``name``; ``verify`` requires one of the client."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(name).configure_cert(context)
    ca.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    return context


def client_context(ca, certificate=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    ca.configure_trust(context)
    if certificate is not None:
        certificate.configure_cert(context)
    return context
