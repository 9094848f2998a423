"""``lictor sync``."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.process.interpreter import python_command
from lictor.process.terminal import echo

from .base import Group

DATA_DIR: Final = "/var/lib/lictor-sync-docker"

sync = Group(
    "sync",
    help="""Keep the catalog and another registry in step.

    $ lictor sync docker

    $ lictor sync kubernetes -kubeconfig=cluster.yaml
    """,
)


@sync.command("docker", summary="Register the containers of a Docker engine", http=Http.CLIENT)
@flag("-all", BOOL, "Also register unlabelled containers that have a port, by their Compose name.")
@flag("-mesh", BOOL, "Put each container with the label lictor.mesh into the mesh.")
@flag("-image", TEXT, "Ignored, since the mesh starts no containers.", default="")
@flag(
    "-data-dir",
    TEXT,
    f"A folder that the sync shares with the mesh's proxy; by default {DATA_DIR}.",
    default="",
)
@flag("-project", TEXT, "Leave out the containers of other Compose projects.", default="")
@flag(
    "-project-names",
    BOOL,
    "Name a Compose project's services SERVICE--PROJECT, and register their own addresses.",
)
@flag("-registrator", BOOL, "Also read registrator's SERVICE_* labels and variables.")
@flag(
    "-network",
    TEXT,
    "Register each container's own address in this network, and not its published port.",
    default="",
)
@flag(
    "-host-address", TEXT, "The IP address of published ports. By default the agent's.", default=""
)
@flag("-engine-id", TEXT, "Marks this engine's instances. By default the engine's ID.", default="")
@flag(
    "-critical-after",
    DURATION,
    "An instance turns critical when the sync has not confirmed it for this long; by default 1m.",
)
@flag("-listen", TEXT, "The address of /ready and /metrics, such as :8080.", default="")
@flag("-dry-run", BOOL, "Print what would be written and removed, and exit.")
@flag("-log-level", TEXT, "The log level: trace, debug, info, warn or error.", default="info")
@flag("-log-json", BOOL, "Log in JSON.")
def docker(agent: HTTPClient, image: str, data_dir: str, **flags: Any) -> None:
    """Register the containers of a Docker engine with the local agent, until interrupted.

    With -mesh, a container with the label lictor.mesh joins the mesh. The label's value is tcp,
    http, http2 or grpc. A sync that runs as root starts the mesh's proxy, and any other needs
    `lictor sync proxy`:

    $ lictor sync docker -mesh -http-addr=unix:///run/lictor-control/socket.http

    A container with only the label lictor.service is registered for discovery. Without -mesh, the
    sync only reads from the engine:

    $ lictor sync docker -network=shop_default

    Further labels are lictor.port, lictor.tags, lictor.meta.KEY and lictor.check. The sync follows
    $DOCKER_HOST, and needs the extra docker.
    """
    from lictor.sync.docker.main import run_docker_sync

    if flags["critical_after"] is None:
        del flags["critical_after"]
    if data_dir and not flags["mesh"]:
        raise Failure("Error: -data-dir has no effect without -mesh")
    if image:
        echo("Warning: -image has no effect, since the mesh starts no containers.", err=True)
    run_docker_sync(agent.settings, data_dir=Path(data_dir or DATA_DIR), **flags)


@sync.command("proxy", summary="Carry the calls of a host's containers")
@flag("-data-dir", TEXT, "The same folder as the sync's.", default=DATA_DIR)
def proxy(data_dir: str) -> None:
    """Close the ports and carry the calls of the containers of `lictor sync docker -mesh`.

    It must run as root, in the host's PID and network namespaces. The processes that carry the
    calls have no privileges. Connections last while the sync restarts.

    $ lictor sync proxy -data-dir=/var/lib/lictor-sync-docker
    """
    from lictor.connect.units.control import PARENT_MODULE

    command = [*python_command(), "-m", PARENT_MODULE, str(Path(data_dir).resolve())]
    os.execv(command[0], command)  # noqa: S606 - so that the modules of the command line are freed


@sync.command("kubernetes", summary="Sync services with a Kubernetes cluster", http=Http.CLIENT)
@flag(
    "-kubeconfig",
    TEXT,
    "The kubeconfig file. Without it: $KUBECONFIG, ~/.kube/config, or the pod's service account.",
    default="",
)
@flag("-to-consul", BOOL, "Sync Kubernetes Services to the catalog.", default=True)
@flag("-to-k8s", BOOL, "Sync catalog services to Kubernetes.", default=True)
@flag(
    "-cluster-id",
    TEXT,
    "Marks this cluster's instances. By default the UID of the namespace kube-system.",
    default="",
)
@flag("-consul-node-name", TEXT, "The catalog node of the instances.", default="k8s-sync")
@flag("-consul-k8s-tag", TEXT, "The tag of the instances; it is not synced back.", default="k8s")
@flag("-consul-service-prefix", TEXT, "A prefix for the names in the catalog.", default="")
@flag("-consul-domain", TEXT, "The DNS domain of the catalog.", default="consul")
@flag(
    "-k8s-default-sync", BOOL, "Sync Services that have no service-sync annotation.", default=True
)
@flag("-k8s-service-prefix", TEXT, "A prefix for the names in Kubernetes.", default="")
@flag("-k8s-source-namespace", TEXT, "Watch only this namespace.", default="")
@flag("-k8s-write-namespace", TEXT, "The namespace of ExternalName Services.", default="default")
@flag(
    "-allow-k8s-namespace", TEXT, "A namespace to sync; by default all. Repeatable.", multiple=True
)
@flag("-deny-k8s-namespace", TEXT, "A namespace never to sync. Repeatable.", multiple=True)
@flag("-add-k8s-namespace-suffix", BOOL, "Append a dash and the namespace to names in the catalog.")
@flag("-sync-clusterip-services", BOOL, "Sync ClusterIP and headless Services.", default=True)
@flag("-sync-lb-services-endpoints", BOOL, "Register a LoadBalancer's pods, not its addresses.")
@flag(
    "-node-port-sync-type",
    TEXT,
    "The node address of a NodePort Service: ExternalOnly, ExternalFirst or InternalOnly.",
    default="ExternalOnly",
)
@flag("-exclusive-names", BOOL, "No effect: a name always has one owner.", default=...)
@flag(
    "-allow-shared-name",
    TEXT,
    "A catalog name that Services may share with others, as NAME or NAMESPACE/NAME. Repeatable.",
    multiple=True,
)
@flag(
    "-critical-after",
    DURATION,
    "The servers make the instances critical when no copy has worked for this long; 0 for never.",
)
@flag("-consul-write-interval", DURATION, "Ignored, since each change is written at once.")
@flag("-listen", TEXT, "The address of /ready and /metrics, such as :8080.", default="")
@flag("-dry-run", BOOL, "Print what would be written and removed, and exit.")
@flag("-log-level", TEXT, "The log level: trace, debug, info, warn or error.", default="info")
@flag("-log-json", BOOL, "Log in JSON.")
def kubernetes(agent: HTTPClient, **flags: Any) -> None:
    """Sync services between a Kubernetes cluster and the catalog, until interrupted.

    Services and their endpoints become catalog instances, and catalog services become
    ExternalName Services. A Service whose catalog name has another owner is left out.
    Of several copies, one works and the others wait. It needs the extra k8s.

    $ lictor sync kubernetes -kubeconfig=cluster.yaml -deny-k8s-namespace=kube-system
    """
    from lictor.sync.main import run_kubernetes_sync

    if flags.pop("exclusive_names") is False:
        raise Failure("Error: names are always exclusive; to share one, use -allow-shared-name")
    flags["critical_after"] = flags["critical_after"] or 0.0
    run_kubernetes_sync(agent.settings, **flags)


@sync.command("pods", summary="Tell a node's proxy about the pods", http=Http.CLIENT)
@flag("-node", TEXT, "The name of this Kubernetes node.", default="")
@flag("-proxy-dir", TEXT, "The folder with the proxy's socket.", default="/run/lictor-proxy")
@flag(
    "-bearer-token-file",
    TEXT,
    "The Kubernetes token with which the proxy logs in for its pods.",
    default="/run/login/token",
)
@flag("-data-dir", TEXT, "The folder that sidecars of 0.6.0 read.", default="/run/lictor-mesh/sync")
@flag(
    "-name",
    TEXT,
    "NAME=NAMESPACE: the service account NAME of that namespace is the service NAME. Repeatable.",
    multiple=True,
)
@flag("-listen", TEXT, "The address of /ready and /metrics, such as :8080.", default="")
@flag("-log-level", TEXT, "The log level: trace, debug, info, warn or error.", default="info")
@flag("-log-json", BOOL, "Log in JSON.")
def pods(agent: HTTPClient, **flags: Any) -> None:
    """Tell the proxy on a Kubernetes node about the pods and Services of the mesh.

    The Helm chart runs it beside each node's proxy. It only reads from Kubernetes, and needs the
    extra k8s.

    $ lictor sync pods -node=worker-1
    """
    from lictor.sync.pods.main import run_pod_sync

    run_pod_sync(agent.settings, **flags)
