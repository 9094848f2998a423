"""Prepared query templates: interpolation and error handling."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.mentions import Mentions

from lictor.registry.queries.prepared.templates import BadEvaluation, BadSyntax, render

SCOPE = {"name.full": "geo-db", "empty": "", "match": lambda at: f"<{at}>"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ""),
        ("plain", "plain"),
        ("${name.full}", "geo-db"),
        ("a ${ name.full } b", "a geo-db b"),
        ("$${name.full}", "${name.full}"),
        ("$", ""),
        ("$$", "$"),
        ("$$$", "$$"),
        ("a$", "a$"),
        ("a$$b", "a$b"),
        ("$$${name.full}", "$geo-db"),
        ("$$$${name.full}", "$${name.full}"),
        ('${"a$$b"}', "a$b"),
        ("${empty}$", ""),
        ("${match(1)}${match(2)}", "<1><2>"),
        ("${match(1 + 2 * 3)}", "<9>"),
        ('${match("2")}', "<2>"),
        ("${7 / 2}", "3"),
        ("${-7 / 2}", "-3"),
        ("${-7 % 4}", "-3"),
        ("${1.5}", "1.5"),
        ('${"say \\"${name.full}\\""}', 'say "geo-db"'),
        ("${9223372036854775807 + 1}", "-9223372036854775808"),
    ],
)
def test_templates_render(text, expected):
    assert render(text, SCOPE) == expected


@pytest.mark.parametrize(
    "text", ["${", "${}", "${name.full", "${name.full}${", "${1 +}", "${a b}", '${"a}', "${(1}"]
)
def test_syntax_errors_precede_evaluation(text):
    with pytest.raises(BadSyntax):
        render(text, {})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("${nobody}", "1:3 ... variable nobody"),
        ("x ${ nobody }", "1:5 ... variable nobody"),
        ("${match}", "1:3 ... variable match"),
        ("${name.full(1)}", "1:3 ... function name.full"),
        ("${match()}", "1:3 ... match ... not 0"),
        ("${match(1,2)}", "1:3 ... match ... not 2"),
        ("${1/0}", "zero"),
        (
            '${match("a")}',
            '"a" ... integer',
        ),
    ],
)
def test_evaluation_errors_give_a_reason(text, expected):
    with pytest.raises(BadEvaluation) as raised:
        render(text, SCOPE)
    assert str(raised.value) == Mentions(expected)


fragments = st.sampled_from(
    ["${", "}", "$", '"', "(", ")", "-", "1", "+", "name.full", "match(", ",", " ", "\\", "x"]
)


@given(st.lists(fragments, max_size=40).map("".join))
@example("${" + "(" * 5000)
@example("${" + "-" * 5000 + "1}")
@example("${" + '"${' * 5000)
def test_random_templates_raise_only_template_errors(text):
    try:
        render(text, SCOPE)
    except BadSyntax, BadEvaluation:
        return
