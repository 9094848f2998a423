"""While Consul is the owner, no command writes its records, and no query reads keys or sessions."""

from contextlib import suppress

import pytest
from formats.samples import decoded, stored_samples
from support import catalog
from support.cases.single_records import plain_subject, stored_commands

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.migration.endpoint import MigrationEndpoint
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.migration.record import Migration
from lictor.registry.model.operator.union import RESULTS
from lictor.registry.model.questions.history import ReadChanges
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.sessions import ListSessions
from lictor.registry.model.questions.wrappers import At
from lictor.registry.queries.answer_cache import evaluate
from lictor.registry.queries.evaluate import QUERIES
from lictor.registry.rpc.protocol import Read, plain_call
from lictor.registry.server.operations.declarations import DECLARATIONS
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import Transaction
from lictor.runtime.imports import import_submodules

REFUSED = """
    SetKey CompareAndSetKey LockKey UnlockKey DeleteKey CompareAndDeleteKey DeleteTree DeleteKeys
    RollBackKeys CreateSession DestroySession InitializeACL BootstrapACL SetToken DeleteToken
    SetPolicy DeletePolicy SetRole DeleteRole SetAuthMethod DeleteAuthMethod SetBindingRule
    DeleteBindingRule AdoptHosts SetIntention DeleteIntention ReplaceIntention SetServiceIntentions
    SetConfigEntry DeleteConfigEntry SetQuery DeleteQuery SetAuthority TrustRoots
    InstallIntermediate SetTrustDomains PruneRoot InitializeIdentity ImportRecords PrepareACLs
    SetPrimary ApplyChanges StopReplication CopyPolicies CopyRoles CopyTokens
"""
"""The commands that release 0.3.0 refuses. A server that applied one of them would diverge."""

ALLOWED = """
    ListPeers ReadHealth ReadState RemovePeer ExpelHost ExpelVoter TransferLeader ListKeyrings
    ChangeKeyrings ReadReplication ReadMeshRotation ReadFederation ReadStanding DescribeSite
    AdmitServer ReadTap CloseTap FeedTaps ReadFormat ChangeFormat CheckRestore TryACLWrites
    PlanJoin ReadServers ReadCallers ReadQuota ReportAgent ListAgents ReportProxy ListProxies
    ReadTrafficRows ReadServiceTraffic ReadTrafficHistory ReadPathTraffic
    ReadTraffic InviteHost ReportAudit StartRotation ReadRotation SurveyHosts
"""
"""The operator requests that run during a migration, besides its own."""


def log_in_phase(phase):
    log = catalog.Log().with_history()
    for command in plain_subject().creations():
        log.do(command)
    Transaction(log.state).put(log.state.migration, Migration(id="m", phase=phase))
    return log


def test_every_operator_request_is_refused_or_allowed_on_purpose():
    import_submodules("lictor.registry.server.operations")
    endpoint = vars(MigrationEndpoint).values()
    decided = {
        kind for kind, each in DECLARATIONS.items() if each.consul_owns or each.handler in endpoint
    }
    others = RESULTS.keys() - decided
    assert {kind.__name__ for kind in others} == set(ALLOWED.split())


@pytest.mark.parametrize("phase", ["starting", "mirroring", "finishing", "aborting", "aborted"])
def test_a_command_that_reaches_the_log_is_refused_when_applied(phase):
    log, commands = log_in_phase(phase), stored_commands()
    transaction = ApplyOperations((KeyOperation("set", "a"),))
    owned = [kind for kind, declared in COMMANDS.items() if declared.consul_owns]
    assert {kind.__name__ for kind in owned} >= set(REFUSED.split())
    for command in (transaction, *map(commands.get, owned)):
        assert log.do(command).code is ErrorCode.OWNED_BY_CONSUL, command


def test_every_query_of_keys_or_sessions_is_refused_until_the_finish():
    finished, mirroring = log_in_phase("finished"), log_in_phase("mirroring")
    calls = (plain_call(decoded(each)) for each in stored_samples() if each["format"] == "rpc-call")
    questions = [call.question for call in calls if isinstance(call, Read)]
    questions += [*plain_subject().questions(finished.index), ReadChanges(("a",), (), None)]
    assert set(map(type, questions)) >= QUERIES.keys()
    readers = []
    for question in questions:
        with suppress(RegistryError, ValueError):  # a sample need not make sense
            topics = evaluate(finished.state, question, finished.answers).topics
            if any(topic[0] in {"kv", "sessions"} for topic in topics):
                readers.append(question)
    assert {ReadKey, ListSessions, At, ReadChanges} <= set(map(type, readers))
    for question in readers:
        with pytest.raises(Refused):
            mirroring.answers.get(question)
