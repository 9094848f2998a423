"""The steps of the Python client, run against a simulated cluster."""

from lictor.client.core.response import Response
from lictor.client.errors import Unreachable, refusal
from lictor.client.http.base import encoded
from lictor.client.http.messages import request_target
from lictor.client.tasks import TaskDriver


class SimulatedTransport:
    """Requests to the first server. While ``is_cut`` is set, none is sent."""

    def __init__(self, cluster, token=""):
        self._cluster = cluster
        self._token = token
        self.is_cut = False
        self.driver = TaskDriver(self, 10.0, token=lambda: token)

    async def request(self, method, path, query, *, body, timeout):
        if self.is_cut:
            raise Unreachable("cut off", sent=False)
        target = request_target(path, query or {})
        try:
            response = await self._cluster.response(
                "s0", method, target, encoded(body), token=self._token, timeout=timeout
            )
        except OSError as error:
            raise Unreachable(str(error)) from error
        headers = {name.lower(): value for name, value in response.headers.items()}
        if response.status != 200:
            raise refusal(response.status, response.body.decode(), headers)
        return Response(response.body, headers)


class RunLink(SimulatedTransport):
    """Stands for the ``AgentLink`` of ``lictor run``."""

    async def request(self, method, path, query=None, *, body=b"", timeout=10.0):
        return await super().request(method, path, query, body=body, timeout=timeout)

    async def get(self, path, query=None):
        return (await self.request("GET", path, query)).value()


async def run_link(cluster, identity="web"):
    """A link whose token has only this service identity."""
    body = {"ServiceIdentities": [{"ServiceName": identity}]}
    return RunLink(cluster, (await cluster.manage("PUT", "/v1/acl/token", body))["SecretID"])
