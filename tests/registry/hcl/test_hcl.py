"""HCL as Consul 1.8.7 reads it: every error text below is one it printed."""

import hcl2
import pytest
from hcl2.utils import SerializationOptions
from hypothesis import given
from hypothesis import strategies as st
from support.mentions import Mentions

from lictor.registry import hcl
from lictor.registry.hcl import MalformedHCL


@pytest.mark.parametrize(
    ("text", "items"),
    [
        ("", {}),
        ("# nothing\n// here /* */\n/* nor\nhere */", {}),
        ('a = 1 b = "x", c = true', {"a": 1, "b": "x", "c": True}),
        ('"a b" = -1', {"a b": -1}),
        (
            "a = 0x1F b = 010 c = 1.5 d = 1e3 e = -.5 f = 08",
            {"a": 31, "b": 8, "c": 1.5, "d": 1e3, "e": -0.5, "f": 8},
        ),
        ("a.b = 1", {"a.b": 1}),
        ("a = 1\na = 2", {"a": 2}),
        ("a =", {}),
        ("l = [1, [2.5,], { x = 1 },]", {"l": [1, [2.5], {"x": 1}]}),
        ('o = { "k" = "v" }', {"o": [{"k": "v"}]}),
        ("o { x = 1 } o { x = 2 }", {"o": [{"x": 1}, {"x": 2}]}),
        ('s "web" { p = 1 } s "db" {}', {"s": [{"web": [{"p": 1}]}, {"db": [{}]}]}),
        (r'a = "q\" \\ \n \t \u00e9 \x41 \101"', {"a": 'q" \\ \n \t é A A'}),
        (r'a = "${"x" + {}}\n"', {"a": '${"x" + {}}\n'}),
        ("a = <<EOF\nx\n  y\nEOF\nb = 1", {"a": "x\n  y\n", "b": 1}),
        ("a = <<-EOF\n   x\n     y\n   EOF\n", {"a": "x\n  y\n"}),
        ("a = <<-EOF\n x\n   y\n   EOF\n", {"a": " x\n   y\n"}),
        ("a = <<EOF\nEOF\n", {"a": ""}),
    ],
)
def test_valid_hcl_is_parsed(text, items):
    assert hcl.parse(text) == items


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('data_dir = "x', "line 1, column 14 ... quote"),
        ('a = "a\nb"', "line 1 ... quote"),
        (r'a = "\x"', "line 1, column 7 ... escape"),
        ("a = 1\nports { http = }", "line 2, column 16 ... a value"),
        ("server = yes", "line 1, column 10 ... unquoted"),
        ("a = -", 'line 1, column 5 ... "-"'),
        ('r = ["1" "x"]', 'line 1, column 10 ... "," ... a string'),
        ('r = ["1", ', "line 1, column 11 ... an item ... the end"),
        ('r = ["1"', 'line 1, column 9 ... "," ... the end'),
        ("a = <<EOF\nfoo\n", "line 1, column 5 ... heredoc ... EOF"),
        (" } ", 'line 1, column 2 ... "}"'),
        (" /* x", "line 1, column 2 ... */"),
        ("kind: mesh", 'line 1, column 5 ... "="'),
        ("a ! b", "line 1, column 3 ... !"),
        (' "foo', "line 1, column 6 ... quote"),
        ('f "b"', 'line 1, column 1 ... "=" ... brace'),
        ("= 1", 'line 1, column 1 ... "=" ... no name'),
        ("{}", "line 1, column 1 ... block ... no name"),
    ],
)
def test_a_syntax_error_names_its_place_and_cause(text, error):
    with pytest.raises(MalformedHCL) as caught:
        hcl.parse(text)
    assert str(caught.value) == Mentions(error)


@pytest.mark.parametrize("text", ["a {" * 5000, "a = " + "[" * 5000, "a = " + "9" * 5000])
def test_too_deep_or_too_long_input_is_refused(text):
    with pytest.raises(MalformedHCL):
        hcl.parse(text)


@given(st.text(alphabet='ab1 -.="\\${}[],<>\n#/*xu', max_size=30))
def test_any_text_is_read_or_refused(text):
    try:
        items = hcl.parse(text)
    except MalformedHCL:
        return
    assert all(isinstance(key, str) for key in items)


@pytest.mark.slow
def test_an_independent_reader_agrees_where_the_two_languages_do():
    text = """
        data_dir = "/tmp/x"
        server = true
        retry_join = ["a", "b:8301"]
        ports { http = 8500 }
        service {
          name = "web"
          check { id = "a" }
          check { id = "b" }
        }
        service { name = "db" }
    """
    options = SerializationOptions(
        strip_string_quotes=True, explicit_blocks=False, with_comments=False
    )
    assert hcl.parse(text) == hcl2.loads(text, serialization_options=options)
