"""Compatibility import path for :mod:`lictor.registry.http.routing.interfaces`."""

from lictor.registry.agent.facade import AgentFacade as AgentAccess
from lictor.registry.model.questions import Mode
from lictor.registry.model.records import HealthCheck

from .routing.interfaces import HTTPConfig, ProcessAccess

__all__ = ["AgentAccess", "HTTPConfig", "HealthCheck", "Mode", "ProcessAccess"]
