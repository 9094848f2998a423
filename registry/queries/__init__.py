"""The read path: evaluates questions against the state store, filters and caches the answers.

The names here keep released import paths working. New code imports them where they are defined.
"""

from lictor.registry.model.questions.acl import *  # noqa: F403
from lictor.registry.model.questions.base import *  # noqa: F403
from lictor.registry.model.questions.catalog import *  # noqa: F403
from lictor.registry.model.questions.cluster import *  # noqa: F403
from lictor.registry.model.questions.history import *  # noqa: F403
from lictor.registry.model.questions.kv import *  # noqa: F403
from lictor.registry.model.questions.mesh import *  # noqa: F403
from lictor.registry.model.questions.prepared_queries import *  # noqa: F403
from lictor.registry.model.questions.sessions import *  # noqa: F403
from lictor.registry.model.questions.txn import *  # noqa: F403
from lictor.registry.model.questions.wrappers import *  # noqa: F403
from lictor.registry.model.questions.wrappers import WithToken

from .evaluate import ASK, FILTERS, NEAR, RESULTS, ask, authorize  # noqa: F401
from .handlers.catalog import worst  # noqa: F401
from .handlers.catalog_rows import missing_tags  # noqa: F401

Seen = WithToken
