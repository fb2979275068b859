"""What may come next in a command, and what is suggested for it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.cli.shell.completion import MAX_KEYS, SeenKeys, hint, is_known, suggest
from marram.cli.shell.grammar import Grammar, grammar_of, syntax_text
from marram.cli.shell.parse import split
from marram.cli.shell.vocabulary import OWN, Topic, did_you_mean, find, is_secret, topics
from marram.commands.grammar import syntax
from marram.commands.spec import Arg
from marram.server.control.table import TABLE
from tests.each import for_each


def after(args: tuple[Arg, ...], line: str) -> tuple[list[str], bool]:
    leaves, complete = Grammar(args).after(line.split())
    return [leaf.token or leaf.arg.name for leaf in leaves], complete


@pytest.mark.parametrize(
    ("usage", "line", "names", "complete"),
    [
        ("", "", [], True),
        ("", "x", [], False),
        ("key value", "", ["key"], False),
        ("key value", "k", ["value"], False),
        ("key value", "k v", [], True),
        ("key value", "k v x", [], False),
        ("key...", "a", ["key"], True),
        ("key...", "a b c", ["key"], True),
        ("key [EX seconds]", "k", ["EX"], True),
        ("key [EX seconds]", "k ex", ["seconds"], False),
        ("key [EX seconds]", "k EX 5", [], True),
        ("key [NX] [EX seconds]", "k EX 5 ", ["NX", "EX"], True),
        ("key [NX] [EX seconds]", "k EX 5 NX", ["NX", "EX"], True),
        ("(A|B)", "", ["A", "B"], False),
        ("(A|EX seconds)", "EX", ["seconds"], False),
        ("(EX seconds|free)", "EX", ["seconds"], False),
        ("(EX seconds|free)", "other", [], True),
        ("[A|EX seconds]", "a", [], True),
        ("key [LIMIT offset count]", "k LIMIT", ["offset"], False),
        ("key [LIMIT offset count]", "k LIMIT 1", ["count"], False),
        ("key [LIMIT offset count]", "k LIMIT 1 2", [], True),
        ("(key value)...", "a", ["value"], False),
        ("(key value)...", "a 1", ["key"], True),
        ("[key...] [END]", "a END", ["key", "END"], True),
    ],
)
def test_the_grammar_lists_the_words_that_may_come_next(usage, line, names, complete):
    found, whole = after(syntax(usage), line)
    assert set(found) == set(names)
    assert whole is complete


def random_sentence(draw: st.DrawFn, args: tuple[Arg, ...]) -> list[str]:
    """A sentence that follows an argument tree, options included or not."""
    words: list[str] = []
    for arg in args:
        if arg.optional and draw(st.booleans()):
            continue
        for _ in range(draw(st.integers(1, 2)) if arg.multiple else 1):
            if arg.token is not None or arg.type == "pure-token":
                words.append((arg.token or arg.name).upper())
            if arg.type == "oneof":
                words += random_sentence(draw, (draw(st.sampled_from(arg.parts)),))
            elif arg.type == "block":
                words += random_sentence(draw, arg.parts)
            elif arg.type != "pure-token":
                words.append("17")
    return words


COMMANDS = [command for each in TABLE.values() for command in (each, *each.subcommands)]


@st.composite
def sentences(draw: st.DrawFn) -> tuple[tuple[Arg, ...], list[str]]:
    args = draw(
        st.sampled_from([command.args for command in COMMANDS] + [topic.args for topic in OWN])
    )
    return args, random_sentence(draw, args)


@given(sentences())
def test_every_sentence_of_every_command_is_accepted(found):
    args, sentence = found
    _, complete = grammar_of(args).after(sentence)
    assert complete, (syntax_text(args), sentence)


@for_each(COMMANDS)
def test_every_command_reads_as_syntax_and_has_help(command):
    assert syntax_text(command.args).count("[") == syntax_text(command.args).count("]")
    name, _, sub = command.name.partition("|")
    found = find([name.upper(), sub] if sub else [name])
    assert found is not None
    assert found.topic.summary


KEYS_SEEN = [b"user:1", b"user:2", b"a b", b"\xff"]


def texts(line: str) -> list[str]:
    return [suggestion.text for suggestion in suggest(line, KEYS_SEEN)]


@pytest.mark.parametrize(
    ("line", "included", "excluded"),
    [
        ("", ["PUT", "GET", "SCAN", "QUIT", "CONFIG", "FLUSHALL"], []),
        ("pu", ["put", "publish"], ["PUT", "get"]),
        ("PU", ["PUT", "PUBLISH"], ["put"]),
        ("GET", ["GET", "GETDEL"], ["user:1"]),
        ("GET ", ["user:1", '"a b"', '"\\xff"'], ["GET"]),
        ("GET u", ["user:1", "user:2"], ['"a b"']),
        ('GET "a', ['"a b"'], ["user:1"]),
        ("GET user:1 ", [], ["user:1"]),
        ("SET k v ", ["NX", "EX", "KEEPTTL"], ["user:1"]),
        ("SET k v e", ["ex", "exat"], ["nx"]),
        ("SET k v EX ", [], ["NX"]),
        ("CONFIG ", ["GET", "SET", "HELP"], ["user:1"]),
        ("config g", ["get"], ["GET", "set"]),
        ("nosuch ", [], ["user:1"]),
        ("SCAN ", ["user:1", "LIMIT", "REVERSE"], ["MATCH"]),
        ("SCAN 0 ", ["MATCH", "COUNT"], ["user:1", "LIMIT"]),
        ("HELP se", ["set", "select"], ["put"]),
        ("DEL user:1 ", ["user:2"], []),
    ],
)
def test_suggestions_include_only_what_fits_the_line(line, included, excluded):
    found = texts(line)
    assert set(included) <= set(found)
    assert not set(excluded) & set(found)


@pytest.mark.parametrize("line", ["", "se", "GET ", "GET u", "SET k v e", "config g", "DEL a "])
def test_a_suggestion_fits_where_it_is_put(line):
    for suggestion in suggest(line, KEYS_SEEN):
        completed = line[: suggestion.start] + suggestion.text
        assert split(completed)[-1].start == suggestion.start


@given(st.text(max_size=30))
def test_completion_accepts_any_line(line):
    assert all(0 <= suggestion.start <= len(line) for suggestion in suggest(line, KEYS_SEEN))
    pieces, _ = hint(line)
    assert all(isinstance(piece.text, str) for piece in pieces)


def test_recent_keys_come_first_and_the_oldest_are_dropped():
    seen = SeenKeys()
    seen.add([b"a", b"b", None, b"", b"x" * 1000, 5])
    seen.add([b"a"])
    assert list(seen) == [b"a", b"b"]
    seen.add(b"%d" % number for number in range(MAX_KEYS))
    assert len(list(seen)) == MAX_KEYS
    assert b"a" not in list(seen)


def expected(line: str) -> list[str]:
    return [piece.text for piece in hint(line)[0] if piece.expected]


def test_the_hint_marks_what_comes_next():
    pieces, about = hint("SET k")
    assert "".join(piece.text for piece in pieces).startswith("SET key value [")
    assert about == TABLE[b"set"].summary
    assert expected("SET ") == ["key"]
    assert expected("SET k") == ["key"]
    assert expected("SET k ") == ["value"]
    assert "EX" in expected("SET k v ")
    assert expected("SET k v EX ") == ["seconds"]
    assert hint("nosuch") == ([], "")
    assert hint("CONFIG ")[0][1].text.startswith(" GET | SET")
    assert expected("CONFIG SET ") == ["parameter"]


def test_words_are_found_in_any_case_and_misspelt_ones_almost():
    assert find(["get"]) == find(["GET"])
    assert find(["config", "get"]).topic.name == "CONFIG GET"  # type: ignore[union-attr]
    assert find([]) is None
    assert find(["nope"]) is None
    assert did_you_mean("GETT") == " Did you mean GET?"
    assert did_you_mean("zzzzzz") == ""
    assert is_known("quit")
    assert is_known("exit")
    assert not is_known("quite")


def test_every_command_of_the_table_is_a_word_of_the_shell():
    assert {name.decode().upper() for name in TABLE} <= set(topics())
    assert all(isinstance(topic, Topic) for topic in topics().values())


@pytest.mark.parametrize(
    ("line", "secret"),
    [
        ("AUTH pw", True),
        ("auth user pw", True),
        ("HELLO 3 AUTH u p", True),
        ("CONFIG SET requirepass x", True),
        ("config set maxclients 5 RequirePass x", True),
        ("CONFIG GET requirepass", False),
        ("SET k v", False),
        ("", False),
    ],
)
def test_lines_with_passwords_are_recognized(line, secret):
    assert is_secret(line) is secret
