"""``lictor operator promote``."""

from __future__ import annotations

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, flag
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.promotion import PromotionResult

from .federation import FEDERATION


@command("promote", http=Http.SERVER, summary="Make this secondary datacenter the primary")
@flag("-force", BOOL, "Promote although the primary answers, or records would be lost.")
def promote(agent: HTTPClient, force: bool) -> None:
    """Makes the agent's datacenter the primary, after the primary was lost.

    Its agents and the other secondaries follow without a restart, whatever
    primary_datacenter says. If the former primary comes back, it is a secondary.

    $ lictor operator promote -http-addr=https://10.0.2.1:8501
    """
    with error_prefix("Error promoting the datacenter"):
        try:
            answer = agent.put(f"{FEDERATION}/promote", {"force": "true"} if force else None)
        except Refused as error:
            if error.code is not ErrorCode.PROMOTION_UNSAFE:
                raise
            raise Failure(f"Error: {error.body}", "To accept that, add -force.") from error
        result = answer.decode(PromotionResult)
    for warning in result.warnings:
        echo(f"Warning: {warning}", err=True)
    if not (former := result.former_primary):
        echo(f"{result.primary_datacenter} is the primary datacenter already.")
        return
    echo(
        f"{result.primary_datacenter} is now the primary datacenter, in place of {former}.",
        f"If {former} comes back, run `lictor operator federation join` there.",
        "If it is gone for good, remove its hosts.",
    )
