"""The read path: evaluates questions against the state store, filters and caches the answers.

The names here keep released import paths working. New code imports them where they are defined.
"""

from lictor.registry.model import questions
from lictor.registry.model.questions import *  # noqa: F403

from .evaluate import ASK, FILTERS, NEAR, RESULTS, ask, authorize  # noqa: F401
from .handlers.catalog import missing_tags, worst  # noqa: F401

Seen = questions.WithToken
