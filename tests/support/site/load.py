"""What keeps the reference site busy: a lock, a flapping check, a writer and requests."""

import asyncio
from collections import Counter
from functools import partial

from . import layout, ordinary

CHURNED_KEYS = 16


class Load:
    """Background clients. They outlast faults: a failed step is counted and tried again."""

    def __init__(self, site):
        self._site = site
        self._tasks = []
        self._session = ""
        self.is_paused = False
        """While set, only the lock is renewed."""
        self.succeeded = Counter()
        """Steps by client: ``lock``, ``check``, ``writer``, and each team's requests."""
        self.failed = Counter()
        self.pooled = {}
        """The clients that keep one connection, as ``<caller> <callee>``."""

    async def start(self):
        """Start the clients, and wait until each has succeeded."""
        clients = {
            "lock": (self._hold_lock, 3.0),
            "check": (self._flap, 1.0),
            "writer": (self._churn, 0.2),
            **{team: (partial(self._site.visit, team), 0.2) for team in layout.TEAMS},
        }
        impatient = {}
        for each in self._site.ordinary:
            for name in (f"{caller} {each.name}" for caller in each.callers):
                port = self._site.port(name)
                self.pooled[name] = ordinary.PooledClient(port, awaits_banner=each.speaks_first)
                clients[name] = (self.pooled[name].call, 0.5)
            port = self._site.port(f"{each.team}-web upstream")
            impatient[f"{each.team} gives up"] = (partial(ordinary.give_up, port), 20.0)
        self._tasks = [
            asyncio.create_task(self._repeat(name, *client))
            for name, client in (clients | impatient).items()
        ]
        await self.progress(*clients)

    async def progress(self, *names):
        """Wait until each of the named clients has succeeded once more."""
        before = self.succeeded.copy()

        async def all_succeeded():
            for task in self._tasks:
                if task.done():
                    task.result()
            return all(self.succeeded[name] > before[name] for name in names)

        await self._site.until(all_succeeded)

    async def stop(self):
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        for client in self.pooled.values():
            client.close()
        for outcome in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    async def _repeat(self, name, step, interval):
        while True:
            if name == "lock" or not self.is_paused:
                try:
                    worked = await step()
                except OSError:
                    worked = False
                (self.succeeded if worked else self.failed)[name] += 1
            await asyncio.sleep(interval)

    async def _hold_lock(self):
        api = self._site.api("c0", "bank")
        if self._session:
            renewed = await api.request("PUT", f"/v1/session/renew/{self._session}")
            if renewed.status == 404:
                self._session = ""
        if not self._session:
            created = await api.request(
                "PUT", "/v1/session/create", {"TTL": "30s", "LockDelay": "1s"}
            )
            if created.status != 200:
                return False
            self._session = created.json()["ID"]
        held = await api.request("GET", f"/v1/kv/{layout.LOCK}")
        if held.status == 200 and held.json()[0].get("Session") == self._session:
            return True
        acquired = await api.request("PUT", f"/v1/kv/{layout.LOCK}?acquire={self._session}")
        return acquired.body == b"true"

    async def _flap(self):
        verb = "pass" if self.succeeded["check"] % 2 else "fail"
        api = self._site.api("c1", layout.FLAPPING)
        return (await api.request("PUT", f"/v1/agent/check/{verb}/{layout.FLAPPING}")).status == 200

    async def _churn(self):
        number = self.succeeded["writer"]
        method = "DELETE" if number % 5 == 4 else "PUT"
        path = f"/v1/kv/{layout.CHURN}{number % CHURNED_KEYS}"
        response = await self._site.api("c1", "shop").request(method, path, str(number))
        return response.body == b"true"
