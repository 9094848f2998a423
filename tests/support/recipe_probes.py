"""Runs inside the servers of docs/reference/python-recipes.md, and adds probes to them.

Each probe returns its process's ID, or raises.
"""

import asyncio
import os
import time
import urllib.request
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

from cluster import client, settings

import lictor

assert "lictor_client" in lictor.__file__
LOCK = "shop/locks/probe"


def follow():
    """A change reaches this very process."""
    value = os.urandom(8).hex()
    url = f"http://{os.environ['CONSUL_HTTP_ADDR']}/v1/kv/shop/settings/greeting"
    headers = {"X-Consul-Token": os.environ["OPERATOR_TOKEN"]}
    request = urllib.request.Request(url, value.encode(), headers, method="PUT")
    urllib.request.urlopen(request, timeout=60).close()
    for _ in range(1200):
        if settings.current.greeting == value:
            return str(os.getpid())
        time.sleep(0.05)
    raise TimeoutError(f"the settings are frozen, with the error {settings.error}")


@contextmanager
def alone():
    Path("inside").touch(exist_ok=False)
    yield
    Path("inside").unlink()


def exclude():
    with client.lock(LOCK, ttl=40), alone():
        time.sleep(0.2)
    return str(os.getpid())


async def exclude_async():
    async with async_client.lock(LOCK, ttl=40):
        with alone():
            await asyncio.sleep(0.2)
    return str(os.getpid())


framework, _, style = os.environ["RECIPE"].partition(" ")
recipe = import_module(f"{framework}_shop")
app = recipe.app
async_client = lictor.client.AsyncClient() if style == "async" else None

for name, probe in {
    "follow": follow,
    "exclude": exclude_async if async_client else exclude,
}.items():
    if framework == "django":
        view = recipe.path(name, lambda _, probe=probe: recipe.HttpResponse(probe()))
        recipe.urlpatterns.append(view)
    elif framework == "celery":
        app.task(name=name)(probe)
    else:
        app.get(f"/{name}")(probe)
