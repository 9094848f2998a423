"""Compares errors with Consul's where only the wording of the reason differs on purpose."""

import re

_REGEXP = re.compile(r"(error parsing regexp: ).*")
_NO_OBJECT = re.compile(r"(?<!\* )'' expected a map, got '\w+'")
_FIELDS = re.compile(r"(?<=error\(s\) decoding:\n)(?:\n\* .*)+")
_FIELD = re.compile(r"\* (?:cannot parse )?('[^']*')(?! has invalid keys).*")
_DENIAL = re.compile(
    r"(?<=Permission denied): (?:token with|anonymous token|provided token|Missing ).*", re.DOTALL
)
_NEWER = re.compile(r", cluster peering is not built|(?<=too many operations ).*")


def without_denial_details(text):
    """``text`` without the token and the permission that a denial names since Consul 1.12."""
    return _DENIAL.sub("", text)


def without_reasons(text):
    """``text`` without why a regexp or a field is invalid. Prefixes and field paths remain."""

    def paths(found):
        lines = _FIELD.sub(r"* \1 <why>", found[0]).split("\n")
        return "\n".join(sorted(lines))

    text = _NEWER.sub("", text)
    text = _NO_OBJECT.sub("expected an object", _REGEXP.sub(r"\1<why>", text))
    return _FIELDS.sub(paths, without_denial_details(text))
