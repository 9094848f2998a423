"""Compatibility import path for :mod:`lictor.client.http.blocking`."""

from lictor.client.http.blocking import HTTPClient as Client

__all__ = ["Client"]
