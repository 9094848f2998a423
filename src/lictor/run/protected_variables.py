"""The variables that a key may not set unless ``-env-allow`` names them.

Permission to write a service's settings must not become permission to run code as that service,
to redirect its traffic, or to choose what it trusts. Names made of keys are in upper case.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

_CODE: Final = {
    "the loader and C libraries": (
        "PATH LD_* DYLD_* GLIBC_* GCONV_PATH GETCONF_DIR LOCPATH NLSPATH MALLOC_TRACE LIBPATH "
        "*LIBRARY_PATH *_PLUGIN_PATH *_PLUGIN_DIR *_MODULE_PATH *_MODULE_DIR *_DRIVERS_PATH "
        "GTK_* GIO_* GI_TYPELIB_PATH SASL_PATH SASL_CONF_PATH ODBC*INI MAGICK_*_PATH "
        "ASAN_OPTIONS LSAN_OPTIONS MSAN_OPTIONS TSAN_OPTIONS UBSAN_OPTIONS"
    ),
    "shells": (
        "SHELL SHELLOPTS BASH* ENV IFS CDPATH FPATH GLOBIGNORE PS[0-4] PROMPT_COMMAND ZDOTDIR "
        "NULLCMD READNULLCMD INPUTRC TERMINFO* TERMCAP"
    ),
    "folders with start-up files": "HOME PWD TMP TEMP TMPDIR XDG_*",
    "Python": "PYTHON* _PYTHON* __PYVENV_* VIRTUAL_ENV CONDA_* PIP_* UV_*INDEX* UV_PYTHON*",
    "Python servers": "GUNICORN_CMD_ARGS UWSGI_* UVICORN_APP* FLASK_APP DJANGO_SETTINGS_MODULE",
    "JavaScript": "NODE_OPTIONS NODE_PATH NODE_REPL_* NPM_CONFIG_* YARN_* COREPACK_* BUN_* DENO_*",
    "the JVM": (
        "*CLASSPATH *JAVA_OPT* JAVA_TOOL_OPTIONS JAVA_HOME JRE_HOME *JVM_OPT* CATALINA_* "
        "MAVEN_OPTS GRADLE_OPTS SBT_OPTS LOADER_PATH LOADER_MAIN"
    ),
    ".NET": "DOTNET_* CORECLR_* COMPLUS_* COR_* MONO_* ASPNETCORE_HOSTINGSTARTUP*",
    "other interpreters": (
        "PERL* RUBY* GEM_HOME GEM_PATH BUNDLE_* PHPRC PHP_INI_* LUA_* TCL* AWK*PATH R_PROFILE* "
        "R_ENVIRON* R_LIBS* R_HOME JULIA_*_PATH JULIA_PROJECT ERL_* ELIXIR_ERL_OPTIONS GUILE_*"
    ),
    "tools that run commands": (
        "EDITOR VISUAL PAGER MANPAGER BROWSER LESSOPEN LESSCLOSE VIMINIT *_ASKPASS RSYNC_RSH "
        "RSYNC_CONNECT_PROG GIT_* TAR_OPTIONS MAKEFLAGS MAKEFILES CC CXX GOFLAGS GOROOT "
        "GOTOOLCHAIN RUSTC* CARGO_* KUBECONFIG AWS_CONFIG_FILE"
    ),
}
_TRAFFIC: Final = (
    "HTTP_PROXY HTTPS_PROXY FTP_PROXY ALL_PROXY NO_PROXY SOCKS*_PROXY GRPC_PROXY *_HTTP_PROXY "
    "*_HTTPS_PROXY GOPROXY HOSTALIASES LOCALDOMAIN RES_OPTIONS RESOLV_* GRPC_XDS_* DOCKER_* "
    "CURL_HOME WGETRC NETRC SSH_AUTH_SOCK AWS_ENDPOINT_URL* VAULT_ADDR"
)
_TRUST: Final = (
    "SSL_CERT_* *_SSL_CERT_FILE SSLKEYLOGFILE OPENSSL_* GNUTLS_* *_CA_BUNDLE NODE_EXTRA_CA_CERTS "
    "NODE_TLS_* GRPC_DEFAULT_SSL_* PGSSLROOTCERT GODEBUG KRB5* VAULT_CA* VAULT_SKIP_VERIFY"
)
_SUPERVISION: Final = "LICTOR_* CONSUL_* NOTIFY_SOCKET LISTEN_FD* LISTEN_PID CREDENTIALS_DIRECTORY"

PROTECTED: Final = {
    "can make a program load other code": " ".join(_CODE.values()).split(),
    "can redirect a program's connections": _TRAFFIC.split(),
    "decides what a program trusts": _TRUST.split(),
    "belongs to Lictor or to the supervisor": _SUPERVISION.split(),
}
"""Shell patterns, by the reason for their protection."""

HARMLESS: Final = ("PYTHONUNBUFFERED", "DOTNET_ENVIRONMENT", "GIT_COMMIT", "GIT_SHA")
"""Common settings that a pattern would catch."""


def why_protected(name: str, allowed: Iterable[str]) -> str | None:
    """Why a key may not set ``name``; ``None`` if it may. ``allowed`` has shell patterns."""
    if name in HARMLESS or _matches(name, allowed):
        return None
    return next((why for why, patterns in PROTECTED.items() if _matches(name, patterns)), None)


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
