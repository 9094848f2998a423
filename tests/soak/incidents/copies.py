"""A fault in which copies of one server start and stop, and its original leaves and returns."""

import asyncio
from contextlib import suppress

from support.polling import eventually
from support.simulated_cluster import CALLER

from lictor.registry.membership.events import MemberStatus
from soak.invariants import hold

BACK_WITHIN = 70.0
"""Seconds from the end of the last copy until all true servers vote, and all agents list them.

An agent that alone lists the copy takes over 30 s to find that it has failed, since no other agent
confirms the suspicion. It then keeps the name for 30 s more.
"""
MOVE_WITHIN = 15.0
"""Seconds until an original that has moved is back, if no copy has ever had its place."""


class Copies:
    """Random steps of an operator who handles the copies of one server's data directory."""

    def __init__(self, incident):
        self.incident = incident
        self.site, self.world, self.rng = incident.site, incident.world, incident.rng
        self.original, *self.others = self.rng.sample(self.site.servers, len(self.site.servers))
        self.member = self.site.agents[self.original].server.raft.node_id
        self.backup = self.world.host(self.original).disk.backup()
        self.running = []
        """The hosts on which a copy runs."""
        self.stopped = []
        self.absence = ""
        """How the original is away: paused, down or cut off. Empty while it runs."""
        self.is_undisturbed = True
        """Whether the original has answered the other servers ever since the first copy began."""

    async def play(self):
        if self.rng.random() < 0.5:
            await self.take_original_away()
        await self.start_copy()
        steps = (
            self.start_copy, self.stop_copy, self.restart_copy, self.take_original_away,
            self.return_original, self.return_original, self.restart_other,
        )  # fmt: skip
        for _ in range(self.rng.randint(0, 5)):
            await self.wait()
            step = self.rng.choice(steps)
            self.incident.log.add("fault", step.__name__)
            await step()
        await self.wait()
        await self.finish()

    async def wait(self):
        await asyncio.sleep(self.rng.choice((0.2, 2.0, 8.0, 8.0, 45.0)))
        if self.is_undisturbed:
            address = "{}:{}".format(*self.site.address(self.original, "server"))
            for name in self.others:
                found = self.site.agents[name].server.raft.configuration.address(self.member)
                hold(found == address, "a copy has replaced its running original", name, found)

    async def finish(self):
        """Stop the copies, and bring the original back, in either order."""
        is_move = self.is_undisturbed and bool(self.running) and self.rng.random() < 0.7
        if not is_move and self.rng.random() < 0.5:
            await self.return_original()
            await self.wait()
        self.incident.log.add("fault", "the copies stop", moves=is_move)
        while self.running:
            await self.stop_copy()
        if is_move:  # the operator does properly what the copy was meant for
            self.incident.kill(self.original)
            self.incident.readdress(self.original, self.world.readdress(self.stopped[-1]))
            await self.site.launch(self.original)
        await self.return_original()
        await self.until_all_vote(MOVE_WITHIN if is_move else BACK_WITHIN)

    async def until_all_vote(self, seconds):
        """A server is ready only if it votes, and Raft has committed its present address."""

        def reasons():
            found = {name: self.site.agents[name].host.unready() for name in self.site.servers}
            expected = (MemberStatus.ALIVE, self.site.address(self.original)[0])
            for name in self.site.names:
                member = self.site.agents[name].cluster.pool.member(self.original)
                if member is None or (member.status, member.address) != expected:
                    found[f"gossip at {name}"] = repr(member)
            return {name: reason for name, reason in found.items() if reason}

        with suppress(AssertionError):
            await eventually(lambda: not reasons(), within=seconds, interval=0.5)
        hold(not reasons(), f"a true server is not back within {seconds} s", reasons())

    # -- the copies -------------------------------------------------------------------------------

    async def start_copy(self):
        host = self.world.host(f"copy{len(self.world.hosts)}")
        present = self.world.host(self.original).disk.backup()
        host.disk.restore(self.rng.choice((self.backup, present)))
        await self.launch_copy(host.name)

    async def launch_copy(self, name):
        settings = self.site.settings(self.original) | {"node_name": self.original}
        await self.site.cluster.start(name, **settings)
        self.running.append(name)

    async def stop_copy(self):
        if self.running:
            name = self.running.pop(self.rng.randrange(len(self.running)))
            self.stopped.append(name)
            if self.rng.random() < 0.3:
                await self.site.cluster.stop(name)
            self.site.cluster.crash(name)

    async def restart_copy(self):
        await self.stop_copy()
        if self.stopped:
            await self.launch_copy(self.stopped.pop())

    # -- the true servers -------------------------------------------------------------------------

    async def take_original_away(self):
        if self.absence:
            return
        self.is_undisturbed = False
        self.absence = self.rng.choice(("paused", "down", "cut off"))
        self.incident.log.add("fault", f"{self.original} is {self.absence}")
        if self.absence == "paused":
            self.world.pause(self.original)
        elif self.absence == "down":
            self.incident.kill(self.original)
        else:
            for other in sorted(set(self.world.hosts) - {self.original, CALLER}):
                self.world.cut(self.original, other)
                self.world.cut(other, self.original)

    async def return_original(self):
        absence, self.absence = self.absence, ""
        if absence == "paused":
            self.world.resume(self.original)
        elif absence == "cut off":
            self.world.heal()
        elif absence == "down":
            if self.rng.random() < 0.4:
                self.incident.readdress(self.original)
            await self.site.launch(self.original)

    async def restart_other(self):
        """Another server restarts, and so forgets which process it met first."""
        name = self.rng.choice(self.others)
        if self.rng.random() < 0.3:
            self.incident.readdress(name)
        await self.incident.reboot(name, self.rng.choice((0.0, 4.0)))


async def copies_come_and_go(incident):
    await incident.roles()
    await incident.site.cluster.until_ready(*incident.site.servers)
    await Copies(incident).play()
