"""Decorators that run an ``async`` test in virtual time."""

import functools
import inspect

from lictor.raft.simulation.world import World


def run_by(play, *args, **options):
    """Decorate an ``async`` test, so that ``play(test, *args, **options)`` runs it.

    ``play`` supplies the test's positional parameters, and pytest the keyword-only ones. A
    parameter ``seed`` is passed to ``play`` too.
    """

    def decorate(test):
        @functools.wraps(test)
        def run(**arguments):
            seed = {"seed": arguments["seed"]} if "seed" in arguments else {}
            play(functools.partial(test, **arguments), *args, **options, **seed)

        parameters = inspect.signature(test).parameters.values()
        run.__signature__ = inspect.Signature([p for p in parameters if p.kind is p.KEYWORD_ONLY])
        return run

    return decorate


def _play_in_world(scenario, **settings):
    with World(**settings) as world:
        world.run(scenario(world))


in_world = functools.partial(run_by, _play_in_world)
"""The test receives a new ``World`` with the given settings."""
