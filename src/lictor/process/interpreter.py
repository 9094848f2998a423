"""How Lictor starts another Python process of its own."""

import sys


def python_command() -> list[str]:
    """This interpreter, with the flags that make it load the same modules as this process."""
    inherited = {
        "-E": sys.flags.ignore_environment,
        "-s": sys.flags.no_user_site,
        "-B": sys.flags.dont_write_bytecode,
    }
    return [sys.executable, "-P", *(flag for flag, is_set in inherited.items() if is_set)]
