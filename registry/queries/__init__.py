"""The read path: evaluates questions against the state store, filters and caches the answers.

The names here keep released import paths working. New code imports them where they are defined.
"""

from lictor.registry.model import questions
from lictor.registry.model.questions import *  # noqa: F403

from .evaluate import ASK, FILTERS, NEAR, RESULTS, ask, authorize  # noqa: F401
from .handlers.catalog import worst  # noqa: F401
from .handlers.catalog_rows import missing_tags  # noqa: F401

Seen = questions.WithToken
