"""The ``-env-*`` and ``-login-*`` flags of ``lictor run``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from lictor.cli.console.flags import BOOL, DURATION, PAIR, TEXT, Flag, Kind
from lictor.process.errors import Failure
from lictor.run.options import RESTART_TIMEOUT, KeysPlan, LoginPlan


def keys_plan(values: Mapping[str, Any], service: str, *, has_program: bool) -> KeysPlan | None:
    """The options of ``-env-prefix``, if it is given. Raises Failure."""
    prefixes, timeout = tuple(values["env_prefix"]), values["env_restart_timeout"]
    if timeout is not None and timeout <= 0:
        raise Failure("Error: -env-restart-timeout must be positive")
    if timeout not in {None, RESTART_TIMEOUT} and not values["env_restart"]:
        raise Failure("Error: -env-restart-timeout needs -env-restart")
    if not prefixes:
        if values["env_allow"] or values["env_restart"]:
            raise Failure("Error: -env-allow and -env-restart need -env-prefix")
        return None
    if not has_program:
        raise Failure("Error: -env-prefix needs a program after --")
    if len(set(prefixes)) < len(prefixes):
        raise Failure("Error: -env-prefix names a folder twice")
    if values["env_restart"] and not re.fullmatch(r"\w[\w.-]*", service):  # it is part of a key
        raise Failure("Error: -env-restart needs a -name of letters, digits, _, - and .")
    allowed = tuple(values["env_allow"])
    return KeysPlan(
        prefixes=prefixes, allowed=allowed, restart=values["env_restart"], timeout=timeout
    )


def login_plan(values: Mapping[str, Any]) -> LoginPlan | None:
    """The options of ``-login-method``, if it is given. Raises Failure."""
    method, path = values["login_method"], values["login_bearer_token_file"]
    if not (method or path or values["login_meta"]):
        return None
    if not (method and path):
        raise Failure("Error: a login needs both -login-method and -login-bearer-token-file")
    return LoginPlan(method=method, bearer_token_file=path, meta=dict(values["login_meta"]))


def _folder(text: str) -> str:
    from lictor.run.variables import folder  # loads the client's core

    return folder(text)


def _pattern(text: str) -> str:
    if not re.fullmatch(r"[A-Z0-9_*]+", text):
        raise ValueError("expected one variable in upper case, such as PATH or LD_*")
    return text


def keys_flags() -> list[Flag]:
    """The flags for :func:`keys_plan`."""
    return [
        Flag(
            "-env-prefix",
            Kind("prefix", _folder),
            "A folder of keys to pass as variables. May be repeated; a later one overrides.",
            multiple=True,
        ),
        Flag(
            "-env-allow",
            Kind("name", _pattern),
            "A protected variable that a key may set, such as PATH or LD_*. May be repeated.",
            multiple=True,
        ),
        Flag("-env-restart", BOOL, "Restart the program when keys change, one instance at a time."),
        Flag(
            "-env-restart-timeout",
            DURATION,
            "The time for a restarted program to pass its check. By default it is three times"
            " what the first start took, and at least 1m.",
        ),
    ]


def login_flags() -> list[Flag]:
    """The flags for :func:`login_plan`."""
    return [
        Flag("-login-method", TEXT, "An auth method that supplies the ACL token.", default=""),
        Flag(
            "-login-bearer-token-file",
            TEXT,
            "The file with the bearer token, such as a JWT. It is read for each login.",
            default="",
        ),
        Flag("-login-meta", PAIR, "Token metadata, as key=value. May be repeated.", multiple=True),
    ]
