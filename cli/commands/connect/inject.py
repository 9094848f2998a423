"""``lictor connect inject``: adds sidecars to Kubernetes manifests."""

from __future__ import annotations

import os
import subprocess
from typing import Final

from lictor.cli.commands.base import command
from lictor.cli.console.flags import MANY, TEXT, flag
from lictor.cli.console.formats import read_text_file
from lictor.process.errors import Failure
from lictor.process.terminal import echo, echo_data

ASK_CLUSTER: Final = (
    "kubectl get configmap lictor --namespace=lictor --output=jsonpath={.data.image}"
)
TIMEOUT: Final = 30.0


@command(
    "inject",
    usage="[options] FILE...",
    max_args=MANY,
    summary="Add sidecars to Kubernetes manifests",
)
@flag(
    "-image",
    TEXT,
    "The sidecars' image. By default $LICTOR_IMAGE, or else that of the Helm chart in the"
    " namespace lictor, which kubectl looks up.",
    default="",
)
def inject(args: tuple[str, ...], *, image: str) -> None:
    """Prints the manifests, with a sidecar in each pod that has the annotation lictor.mesh.

    A FILE of - is the standard input. Other documents stay as they are, and a second run
    changes nothing.

    $ lictor connect inject app.yaml | kubectl apply -f -
    """
    from lictor.sync.pods.inject import Injection

    if not args:
        raise Failure("Error: expected a file of manifests, or - for the standard input")
    texts = [read_text_file(each, failing="Error reading the manifests") for each in args]
    injection = Injection(image or os.environ.get("LICTOR_IMAGE") or _image_of_chart())
    for number, name in enumerate(args):
        try:
            texts[number] = injection.run(texts[number]).removesuffix("\n")
        except ValueError as error:
            raise Failure(f"Error in {name}: {error}") from error
    echo_data("\n---\n".join(texts))
    for each in injection.notes:
        echo(f"Note: {each}", err=True)
    if not injection.count:
        echo("Warning: no pod has the annotation lictor.mesh, so none got a sidecar.", err=True)


def _image_of_chart() -> str:
    try:
        done = subprocess.run(  # noqa: S603 - a fixed command
            ASK_CLUSTER.split(),
            input="",
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        done = subprocess.CompletedProcess([], 1, "", str(error))
    if done.returncode or not done.stdout:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise Failure(f"Error: give -image, because kubectl did not find the chart's: {reason}")
    return done.stdout
