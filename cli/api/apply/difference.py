"""Compares a folder with a cluster, and checks that the difference can be written."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.registry.model.apply import ADOPTED, WriteProblem

from .acl import in_order, problems_of
from .changes import Change, acl_ids, changes_between
from .folder import Folder
from .live_state import inventory_item, read_inventories, read_items, readable_inventories
from .origin import Origin, branch_of, origin_of
from .ownership import (
    GIVE_A_NAME,
    Claim,
    Decision,
    Inventory,
    Mode,
    as_guessed,
    check_named,
    decide,
    find_clone,
    find_inventory,
    namesakes,
    on_branch,
)
from .releases import keep_releases, spare_releases
from .servers import Servers


class Difference:
    """How a cluster differs from a folder. ``name`` is the folder's, unless it has an explicit one.

    Raises:
        Failure: the cluster cannot be read, or the changes need a flag that was not given.
    """

    def __init__(
        self,
        agent: HTTPClient,
        folder: Folder,
        name: str,
        mode: Mode,
        warn: Callable[[str], None],
        *,
        with_all_flows: bool = False,
    ) -> None:
        self._warn = warn
        self.has_inventory = not folder.is_file
        if self.has_inventory:
            self._compare_folder(agent, folder, name, mode)
        else:
            self._compare_file(agent, folder)
        self.acl_changes = in_order(self.changes)
        if self.acl_changes or acl_ids(folder.items):
            self.servers.require_primary()
        self._check(
            list(problems_of(agent, self.acl_changes, folder.items)), with_all_flows=with_all_flows
        )

    def _compare_folder(self, agent: HTTPClient, folder: Folder, name: str, mode: Mode) -> None:
        desired, explicit = folder.items, folder.layout.name
        origin = origin_of(folder.path, folder.layout.key_prefix)
        warn = self._warn
        inventories = read_inventories(agent, [explicit] if explicit else namesakes(name))
        self._live = live = read_items(agent, desired)
        desired = keep_releases(desired, live, warn)
        changed = {change.id for change in changes_between(desired, live)}
        if explicit:
            stored = marked = inventories[0]
            check_named(stored, desired, origin, mode)
        else:
            stored = find_inventory(inventories, desired, desired.keys() - changed, origin, mode)
            clone = None
            if origin.has_remote and not stored.items:
                clone = find_clone(readable_inventories(agent), desired, origin)
            if clone:
                warn(f'using the inventory "{clone.name}", of the same repository and path')
                stored = clone
            marked = as_guessed(stored, desired, origin, mode, is_clone=bool(clone))
        branch = branch_of(folder.path) or stored.branch
        marked = on_branch(marked, desired, branch)
        if not desired and not stored.items:
            raise Failure(
                f"Error: {folder.path} has no keys in kv/ and no config entries, policies or roles",
                "To delete everything in an inventory, give its -name and -prune-all.",
            )
        if not explicit and stored.name != name and not stored.items:
            warn(f'the inventory "{name}" is another folder\'s, so this one gets "{stored.name}"')
        self.stored = stored
        dropped = stored.items.keys() - desired.keys()
        spared: set[str] = set()
        if not acl_ids(desired) and not mode.prune_all:
            spared = {id_ for id_ in acl_ids(dropped) if stored.items[id_] != ADOPTED}
            dropped -= acl_ids(dropped)
        live |= read_items(agent, dropped)
        self.servers = Servers(agent, warn)
        settled = () if mode.take_over else stored.items.keys() - changed
        asked = dropped | (desired.keys() - settled)
        self.claims, hidden = self.find_claims(asked, deleted=dropped if mode.prune else ())
        self.decision = decide(desired, live, marked, self.claims, hidden | spared, mode)
        spare_releases(self.decision, live, warn)
        has_moved = False
        if not explicit and stored.items and stored.origin != origin:
            has_moved = stored.origin != Origin()
            if has_moved or any(change.new is None for change in self.decision.changes):
                warn(f'"{stored.name}" is taken for this folder\'s inventory by name and content')
            if not has_moved and (self.decision.not_pruned or self.decision.doubted):
                origin = stored.origin  # an earlier release may have put two folders into it
        self.inventory = replace(stored, items=self.decision.items, origin=origin, branch=branch)
        """What is saved before the changes are written."""
        shared = {id_: self.claims[id_] for id_ in sorted(self.claims.keys() & desired.keys())}
        self.released = _released(agent, shared) if mode.take_over else []
        """The other inventories, without what this folder takes over."""
        self._report(shared, hidden & dropped, spared)
        self.changes = self.decision.changes
        self.must_save = bool(self.changes or self.released) or stored.items != self.decision.items
        self.must_save |= has_moved or (mode.take_over and stored.origin != origin)
        self.must_save |= branch != 0 and stored.branch == 0

    def _compare_file(self, agent: HTTPClient, file: Folder) -> None:
        """Like ``config write``, a file claims nothing, and may change what a folder manages."""
        self._live = live = read_items(agent, file.items)
        self.changes = changes_between(keep_releases(file.items, live, self._warn), live)
        self.decision = Decision(self.changes, {})
        self.stored = self.inventory = Inventory("")
        self.released, self.must_save = [], bool(self.changes)
        self.servers = Servers(agent, self._warn)
        self.claims, _ = self.find_claims({change.id for change in self.changes}, deleted=())
        for id_, (claim, *_others) in sorted(self.claims.items()):
            self._warn(f"{claim} manages {id_}; change it there too, or its next apply undoes this")

    def find_claims(
        self, ids: Collection[str], *, deleted: Collection[str]
    ) -> tuple[dict[str, list[Claim]], set[str]]:
        """The claims of other inventories on ``ids``, and the IDs that the token may not read."""
        existing = self._live.keys() & deleted
        return self.servers.claims(ids, self._live, self.stored.name, deleted=existing)

    def _report(self, shared: dict[str, list[Claim]], hidden: set[str], spared: set[str]) -> None:
        released = {each.name for each in self.released}
        by_claim: dict[str, list[str]] = {}
        for id_, claims in shared.items():
            for claim in claims:
                if claim.datacenter or claim.inventory not in released:
                    by_claim.setdefault(str(claim), []).append(id_)
        for other, ids in by_claim.items():
            more = f" and {len(ids) - 1} more" * (len(ids) > 1)
            self._warn(f"{other} also manages {ids[0]}{more}")
        for id_ in sorted(hidden):
            self._warn(f"{id_} is in the inventory, but this token may not read it")
        for id_ in sorted(spared):
            self._warn(f"the folder has no policy or role left, so only -prune-all deletes {id_}")
        for id_ in self.decision.remade:
            self._warn(
                f"{id_} was deleted and made again, by a rollback or another writer, so it is"
                " never pruned. If you delete it, apply creates it anew while the folder has it."
            )

    def _check(self, acl_problems: Sequence[WriteProblem], *, with_all_flows: bool) -> None:
        """Run the dry run, and put the changes in its order."""
        saved = (self.inventory, *self.released) if self.must_save and self.has_inventory else ()
        records = [Change(item.id, None, item) for item in map(inventory_item, saved)]
        found = self.servers.dry_run([*self.changes, *records], with_all_flows=with_all_flows)
        self.steps, self.dead_ends, self.traffic = found.steps, found.dead_ends, found.traffic
        self.remarks = [remark for remark in found.remarks or () if remark.level != "refusal"]
        """The remarks of the dry run; :meth:`require_valid` reports its refusals."""
        position = {step.id: at for at, step in enumerate(found.steps)}
        self.changes.sort(key=lambda change: (position.get(change.id, len(position)), change.id))
        locked = [
            WriteProblem(id=change.id, error="a session holds its lock")
            for change in self.changes
            if change.old and change.old.is_locked
        ]
        self._problems = [*found.problems, *acl_problems, *locked]
        denied = {problem.id for problem in self._problems if problem.denied}
        self.is_read_only = bool(denied) and all(c.id in denied for c in (*self.changes, *records))
        """Whether the token may write nothing of the plan, as is usual for one that only plans."""

    def require_valid(self, *, with_permissions: bool) -> None:
        """Raise Failure, with every cause, if a write would fail."""
        problems = [each for each in self._problems if with_permissions or not each.denied]
        if not problems:
            return
        lines = [f"{each.id}: {each.error}" for each in problems]
        own = inventory_item(self.stored).id
        if any(each.id == own for each in problems):
            lines.append(f"{own} is the folder's inventory. To use another, give {GIVE_A_NAME}.")
        raise Failure("Error: the folder cannot be applied, and nothing was written", *lines)


def _released(agent: HTTPClient, shared: dict[str, list[Claim]]) -> Sequence[Inventory]:
    claims = (claim for each in shared.values() for claim in each)
    names = sorted({claim.inventory for claim in claims if not claim.datacenter} - {""})
    return [
        replace(each, items={id_: at for id_, at in each.items.items() if id_ not in shared})
        for each in read_inventories(agent, names)
    ]
