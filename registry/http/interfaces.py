"""Compatibility import path for :mod:`lictor.registry.http.routing.interfaces`."""

from .routing.interfaces import AgentAccess, HealthCheck, HTTPConfig, Mode, ProcessAccess

__all__ = ["AgentAccess", "HTTPConfig", "HealthCheck", "Mode", "ProcessAccess"]
