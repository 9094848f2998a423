"""HCL version 1, the language of Consul's configuration files and ACL rules.

Unlike HCL 2 (python-hcl2), it allows ``"key" = value``, several items on a line, and octal and
hexadecimal numbers, and has no expressions. Error messages and positions match Consul's.
"""

from .json_parser import parse_json
from .parser import Blocks, parse, put
from .scanner import MalformedHCL

__all__ = ["Blocks", "MalformedHCL", "parse", "parse_json", "put"]
