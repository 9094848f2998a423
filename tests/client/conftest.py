import os
from contextlib import ExitStack

import pytest
from support.clients import KINDS, client_of


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("CONSUL_HTTP", "LICTOR_HTTP", "CONSUL_CA", "LICTOR_CA")):
            monkeypatch.delenv(name)


@pytest.fixture(params=KINDS)
def connect(request):
    """Makes clients of one kind, which are closed after the test."""
    with ExitStack() as stack:
        yield lambda *given, **named: stack.enter_context(client_of(request.param, *given, **named))
