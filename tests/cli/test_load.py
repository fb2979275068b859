"""load: the records of CSV and JSON files, in the forms in which people have them."""

from __future__ import annotations

import gzip
import io
import json
import os
import shlex
import sys
import tracemalloc
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import marram
from marram.cli.load import _Report
from marram.cli.sink import StoreSink
from marram.errors import InvalidArgument
from marram.storage.interchange import json_records as json_reader
from marram.storage.interchange.csv_records import Dialect, csv_records
from marram.storage.interchange.dump import Row
from marram.storage.interchange.json_records import json_records, place_of_records
from marram.storage.interchange.records import unique_slices
from marram.storage.interchange.text_stream import HEAD_BYTES, PIECE_BYTES
from tests.cli.running import Cli, Done, piped
from tests.server.serving import serving

ADA, BOB = {"id": "007", "name": "Müller, A."}, {"id": "8", "name": 'B "b"\r\nb'}
USERS = {"007": ADA, "8": BOB}
TABLE = 'id,name\n007,"Müller, A."\n8,"B ""b""\r\nb"\n'
GERMAN = 'id;name\r\n007;Müller, A.\r\n8;"B ""b""\r\nb"'
ARRAY = json.dumps([ADA, BOB], indent=2, ensure_ascii=False)


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any, tmp_path: Path) -> Cli:
    monkeypatch.chdir(tmp_path)
    return Cli(monkeypatch, capfdbinary)


def stored(directory: str = "data", prefix: str = "") -> dict[str, Any]:
    with marram.open(directory, create=False) as db:
        return dict(db.typed(str, "json", prefix).scan())


@pytest.mark.slow
def test_every_form_of_a_file_gives_the_same_records(cli):
    texts = [
        TABLE,
        GERMAN,
        GERMAN.replace(";", "\t"),
        GERMAN.replace(";", "|"),
        f"sep=;\n{GERMAN}",
        f"Users, by id, 2026;\n;\n{GERMAN}\n;\n\n",
        TABLE.replace('"\n', '",,\n\n') + "id,name",
        'id, name\n007, "Müller, A."\n8, "B ""b""\r\nb"',
        ';id;name\r;007;Müller, A.\r;8;"B ""b""\r\nb"',
        ARRAY,
        ARRAY.replace("\n", "\r\n"),
        f"{json.dumps(ADA)}\n\n{json.dumps(BOB)}",
        json.dumps(ADA, indent=1) + json.dumps(BOB, indent=1),
        json.dumps({"a": ADA, "b": BOB}),
        f'{{"meta": {{"id": 1}}, "data": {{"tags": [1], "users": {ARRAY}}}, "total": 2}}',
    ]
    files = [text.encode() for text in texts]
    for encoding in ("utf-8-sig", "utf-16", "utf-32"):
        files += [GERMAN.encode(encoding), gzip.compress(ARRAY.encode(encoding))]
    for number, data in enumerate(files):
        done = cli("load", "--key", "id", "--prefix", "u:", "--dir", number, stdin=data)
        assert (done.text, stored(str(number), "u:")) == ("OK (2 records)\n", USERS), data


@pytest.mark.parametrize("header", [",id,language", "n,ID,language"])
def test_a_cell_that_says_the_keys_name_is_not_the_header(cli, header):
    cli.ok("load", "--key", "id", stdin=f"{header}\n0,a,en\n1,b,id\n2,c,de\n".encode())
    languages = {key: record["language"] for key, record in stored().items()}
    assert languages == {"a": "en", "b": "id", "c": "de"}


@pytest.mark.parametrize(("delimiter", "cell"), [("\t", "en,id,de"), (",", "en|id|de")])
def test_a_list_within_a_cell_is_not_the_header(cli, delimiter, cell):
    text = f"id languages\n1 en\n2 {cell}\n3 {cell}\n".replace(" ", delimiter)
    cli.ok("load", "--key", "id", stdin=text.encode())
    assert [record["languages"] for record in stored().values()] == ["en", cell, cell]


@pytest.mark.parametrize("above", ["code,state\nCA,\n", "id,n,\n"])
def test_a_header_that_may_be_data_is_refused_unless_an_empty_row_precedes_it(cli, above):
    table = "ID,Idaho,x\nNY,y,z\n" if "id" in above else "ID,Idaho\nNY,y\n"
    error = cli("load", "--key", "id", stdin=f"{above}{table}".encode()).error
    assert ("the header may be line 1" in error, os.listdir()) == (True, [])
    assert cli("load", "--key", "id", stdin=f"{above},\n{table}".encode()).code == 0
    assert list(stored()) == ["NY"]


def test_a_last_column_without_a_name_is_loaded_but_a_shifted_row_is_not(cli):
    done = cli("load", "--key", "id", stdin=b"id,n,\n1,a,\n2,b,call\nid,n,\n3,c, Jr.,\n")
    assert done.err.startswith(b"line 5: the header has 3 cells, and this row 4\nError: 1 record")
    assert stored() == {"1": {"id": "1", "n": "a"}, "2": {"id": "2", "n": "b", "column 3": "call"}}


def test_a_table_without_a_header_gets_no_command_that_would_drop_its_first_row(cli):
    error = cli("load", stdin=b"1,Ada\n2,Bob\n").error
    assert ("names of its columns" in error, "Try" in error) == (True, False)


@pytest.mark.parametrize("form", ["id,n\n%s,x\n", '"id","n"\n%s,x\n', '{"id": "%s", "n": "x"}\n'])
def test_files_with_byte_order_marks_may_be_concatenated(cli, form):
    cli.ok("load", "--key", "id", stdin=b"".join((form % key).encode("utf-8-sig") for key in "ab"))
    assert stored() == {key: {"id": key, "n": "x"} for key in "ab"}


@pytest.mark.parametrize("delimiter", "\t|")
def test_quotes_that_may_be_ordinary_characters_swallow_no_rows(cli, delimiter):
    table = 'id,title\n1,"Heroes\n2,Low\n3,Single 12"\n4,Lodger\n'.replace(",", delimiter)
    for text in (table, table.replace('12"', "12")):
        Path("songs").write_text(text)
        done = cli("load", "songs", "--key", "id", "--dir", "data")
        assert done.code == 1 and "nothing was loaded" in done.error
        cli.ok(*shlex.split(done.error.partition("Try: marram ")[2]))
        assert (list(stored()), stored()["1"]["title"]) == (["1", "2", "3", "4"], '"Heroes')
    quoted = cli.ok("load", "--key", "id", "--quotes", "--dir", "other", stdin=table.encode())
    assert quoted == "OK (2 records)\n"


def test_a_quote_in_the_header_swallows_no_rows(cli):
    Path("songs").write_text('id\t"size\tname\n1\t3\tA\n2\t4"\tB\n3\t5\tC\n')
    done = cli("load", "songs", "--key", "id", "--dir", "data")
    assert done.code == 1 and "nothing was loaded" in done.error
    cli.ok(*shlex.split(done.error.partition("Try: marram ")[2]))
    assert (list(stored()), stored()["2"]['"size']) == (["1", "2", "3"], '4"')
    wrapped = b'id\t"size\nin cm"\n1\t3\n'
    assert cli.ok("load", "--key", "id", "--dir", "other", stdin=wrapped) == "OK (1 records)\n"


@pytest.mark.parametrize("table", [b'id,a\n1,"x\n2,y"\n', b'id\n"Heroes\nSingle 12"\n'])
def test_a_cell_that_may_have_swallowed_rows_is_refused(cli, table):
    load = partial(cli, "load", "--key", "id", stdin=table)
    done = load()
    assert (done.code, os.listdir()) == (1, []) and "lines 2 to 3 are one row" in done.error
    assert load("--quotes").text == "OK (1 records)\n"
    assert load("--no-quotes").text == "OK (2 records)\n"


@pytest.mark.parametrize(
    ("header", "other"),
    [('"id","a"', "2,z"), ("id,a", '2,"y, z"'), ("id,a", '2,"y\nz"'), ("id,a", '2,"y ""z"""')],
)
def test_a_file_that_clearly_quotes_its_cells_may_have_any_lines_in_them(cli, header, other):
    address = '1,"1 Main St\nSalem, OR"'
    for rows in ((address, other), (other, address)):
        cli.ok("load", "--key", "id", stdin="\n".join((header, *rows)).encode())
        assert (list(stored()), stored()["1"]["a"]) == (["1", "2"], "1 Main St\nSalem, OR")


@pytest.mark.parametrize("table", ["| id | n |\n|--|--|\n| 7 | a |\n| 8 | b |", "id;n\n7;a\n8;b"])
def test_a_table_within_a_cell_is_not_the_files_table(cli, table):
    for cell in (f"See\n{table}\nand so on", f"\n{table}"):
        done = cli("load", "--key", "id", stdin=f'id,text\n1,"{cell}"\n'.encode())
        assert (done.code, stored()) == (0, {"1": {"id": "1", "text": cell}})


def test_a_table_above_a_wider_one_is_not_taken_for_a_title(cli):
    done = cli("load", "--key", "id", stdin=b"id,name\n1,a\n2,b\n\nsku,id,n\nx,3,4\n")
    assert (done.code, "its own file" in done.error, os.listdir()) == (1, True, [])
    statement = b"Date;2026-01-31\nAccount;7\n\nDate;Amount;Text\n2026-01-02;5;tea\n"
    assert (cli("load", "--key", "Date", stdin=statement).code, len(stored())) == (0, 1)


@pytest.mark.parametrize("above", ["Name,Alice\nClass,3b\n\n", "Name,Alice,\nClass,3b,\n"])
def test_labels_that_may_be_a_table_are_left_out_on_request(cli, above):
    load = partial(cli, "load", "--key", "Name", stdin=f"{above}Name,Term,Grade\nArt,1,A".encode())
    done = load()
    assert (done.code, "--one-header" in done.error, os.listdir()) == (1, True, [])
    assert load("--one-header").code == 0
    assert stored() == {"Art": {"Name": "Art", "Term": "1", "Grade": "A"}}


def test_one_wide_row_with_the_keys_name_does_not_become_the_one_header(cli):
    done = cli("load", "--key", "id", "--one-header", stdin=b"id,name\n1,a\n2,id,x\n")
    assert (done.code, "--one-header" in done.error, os.listdir()) == (1, False, [])


@pytest.mark.parametrize(
    "text",
    [
        "id,n\n1,a\n2,\n,\nSource: us,\nAs of May,\n",
        "April,\nid,n\n1,a\n,\nMay,\nid,n\n2,\n",
        "April,\nid,n\n1,a\nMay,\nid,n\n2,\n",
        "id,n\n1,a\nTotal,1\n,\nSource: us,\n",
    ],
)
def test_a_footnote_or_a_later_title_is_loaded_only_on_request(cli, text):
    done = cli("load", "--key", "id", stdin=text.encode())
    assert (done.code, b"--one-header" in done.err) == (1, True)
    assert not os.listdir() or list(stored()) == ["1", "2"]
    assert cli("load", "--key", "id", "--one-header", stdin=text.encode()).code == 0


@pytest.mark.parametrize(
    "text", ["id,n\r\r\n1,\r\r\n2,\r\r\n", "id,n\n1,\nid,n\n2,", 'id\n1\n""\n2', "id,n\n,\n1,a\n2,"]
)
def test_a_row_with_only_its_key_is_data(cli, text):
    assert cli.ok("load", "--key", "id", stdin=text.encode()) == "OK (2 records)\n"


def test_a_delimiter_in_the_name_of_a_column_strips_no_cell(cli):
    cli.ok("load", "--key", "id", stdin=b'id,"last, first"\n1,  x\n')
    assert stored() == {"1": {"id": "1", "last, first": "  x"}}


@pytest.mark.parametrize("rows", ["1|a|b|\n2|c|\n", "2|c|\n1|a|b|\n", "1|a|b||\n2|c||\n"])
def test_a_delimiter_within_a_cell_shifts_no_row_whose_last_cell_is_empty(cli, rows):
    load = partial(cli, "load", "--key", "id", stdin=f"id|name|note\n{rows}|||||\n".encode())
    assert "1 record skipped" in load().err.decode()
    assert stored() == {"2": {"id": "2", "name": "c", "note": ""}}
    assert load("--pad-rows").text == "OK (2 records)\n"


@pytest.mark.parametrize(
    "top", ["id,a\n--,-\n1,x", "|id|a|\n|:--| --- |\n|1|x|", "id|a\n--+-\n1|x"]
)
def test_a_line_of_dashes_below_the_header_is_no_record(cli, top):
    cli.ok("load", "--key", "id", stdin=top.encode())
    assert stored() == {"1": {"id": "1", "a": "x"}}


@pytest.mark.parametrize("delimiter", [b"\t", b"|"])
def test_quotes_that_may_be_ordinary_characters_swallow_no_short_rows(cli, delimiter):
    table = b'id,a,b\n1,"x,y\n2,z"\n3,,\n'.replace(b",", delimiter)
    load = partial(cli, "load", "--key", "id", "--pad-rows", stdin=table)
    done = load()
    assert (done.code, os.listdir()) == (1, [])
    assert "lines 2 to 3 are one row" in done.error and "Give --quotes" in done.error
    assert (load("--quotes").text, load("--no-quotes").text) == (
        "OK (2 records)\n",
        "OK (3 records)\n",
    )


@pytest.mark.parametrize("rows", [b"a,1\nb,2\nTotal,3\n,\n", b"Total,3\na,1\nb,2\n"])
def test_a_row_of_totals_is_loaded_only_on_request(cli, rows):
    done = cli("load", "--key", "id", stdin=b"id,n\n" + rows)
    assert (done.code, os.listdir()) == (1, [])
    assert "row of totals" in done.error and "--one-header" in done.error
    cli.ok("load", "--key", "id", "--one-header", stdin=b"id,n\n" + rows)
    assert list(stored()) == ["Total", "a", "b"]


def test_the_word_total_among_other_keys_is_a_key(cli):
    cli.ok("load", "--key", "word", stdin=b"word,n\ntoss,1\ntotal,9\ntotals,2\ntouch,4\n")
    assert list(stored()) == ["toss", "total", "totals", "touch"]


def test_quotes_that_may_be_ordinary_characters_join_no_cells(cli):
    table = b'id\ttitle\tsize\tyear\n1\t"Heroes\t12"\t1977\n'
    done = cli("load", "--key", "id", "--dir", "data", stdin=table)
    assert done.code == 1 and "line 2" in done.error and "--no-quotes" in done.error


@pytest.mark.parametrize("cell", ["text\n", "text\r\n", "a\tb"])
def test_a_quoted_cell_that_is_not_in_doubt_is_loaded_without_a_note(cli, cell):
    done = cli("load", "--key", "id", "--dir", "data", stdin=f'id\ta\n1\t"{cell}"\n'.encode())
    assert (done.code, done.error, stored()) == (0, "", {"1": {"id": "1", "a": cell}})


def test_a_later_header_with_another_order_is_followed_only_on_request(cli):
    for number, (more, record) in enumerate(
        (
            ("name,city,id\nBob,Bonn,2", {"id": "2", "name": "Bob", "city": "Bonn"}),
            ("City, ID,Name,\nBonn,2,Bob,", {"id": "2", "name": "Bob", "city": "Bonn"}),
            ("name  ,iD  ,city\nBob,2,Bonn", {"id": "2", "name": "Bob", "city": "Bonn"}),
            ("ID,Name,City,n\n2,Bob,,9", {"id": "2", "name": "Bob", "city": "", "n": "9"}),
            ("\ufeffid,city\n2,Bonn", {"id": "2", "city": "Bonn"}),
            ("n,id,name,city\n9,2,Bob,", {"n": "9", "id": "2", "name": "Bob", "city": ""}),
        )
    ):
        table = f"id,name,city\n1,Ada,Kiel\n\n{more}".encode()
        load = ("load", "--key", "id", "--dir", number)
        done = cli(*load, stdin=table)
        assert done.code == 1 and "line 4" in done.error and "--many-headers" in done.error, more
        assert cli.ok(*load, "--many-headers", stdin=table) == "OK (2 records)\n"
        assert stored(str(number))["2"] == record


def test_a_repeated_header_is_left_out_in_any_case(cli):
    cli.ok("load", "--key", "id", stdin=b"id,name\n1,Ada\nID,Name\n2,Bob\n")
    assert stored() == {"1": {"id": "1", "name": "Ada"}, "2": {"id": "2", "name": "Bob"}}


def test_a_row_that_may_be_a_header_with_other_names_is_refused(cli):
    for more in (b"id,town,n\n2,Bonn,9", b"town,id,name\nBonn,2,Bob", b"Name,city,n\nBob,Bonn,2"):
        done = cli("load", "--key", "id", stdin=b"id,name,city\n1,Ada,\n\n" + more)
        assert (done.code, os.listdir()) == (1, []), more
        assert "line 4 may be the header of a table" in done.error


def test_data_that_looks_like_a_header_is_loaded_only_on_request(cli):
    for key, table, keys in (
        ("word", b"word\nWord\nword\nzoo\n", ["Word", "word", "zoo"]),
        ("word", b"word,kind\nword,noun\nzoo,noun\n", ["word", "zoo"]),
        ("from", b"from,to\nto,from\na,b\n", ["a", "to"]),
    ):
        load = ("load", "--key", key, "--dir", len(table))
        done = cli(*load, stdin=table)
        assert done.code == 1 and "--one-header" in done.error, table
        cli.ok(*load, "--one-header", stdin=table)
        assert list(stored(str(len(table)))) == keys


def test_a_row_with_a_number_is_no_header_unless_columns_are_named_by_numbers(cli):
    cli.ok("load", "--key", "word", stdin=b"word,count\nword,7\ncount,2\n")
    assert list(stored()) == ["count", "word"]
    done = cli("load", "--key", "id", stdin=b"id,2025\na,1\nid,2026\na,2\n")
    assert done.code == 1 and "line 3 may be the header" in done.error


def test_a_short_row_is_padded_only_on_request(cli):
    table = b"id,name,price,\n1,tea,3\n2,cof"
    done = cli("load", "--key", "id", stdin=table)
    assert (done.code, list(stored())) == (1, ["1"])
    assert done.err.startswith(b"line 3: ") and b"--pad-rows" in done.err
    cli.ok("load", "--key", "id", "--pad-rows", stdin=table)
    assert stored()["2"] == {"id": "2", "name": "cof", "price": ""}


def load_both_ways(cli: Cli, data: bytes, *options: object) -> list[Done]:
    """Load from a file into the directory "file", and from a pipe into "pipe"."""
    with piped(data) as path:
        from_pipe = cli("load", path, "--dir", "pipe", *options)
    return [cli("load", "--dir", "file", *options, stdin=data), from_pipe]


LONG = [{"id": f"a{number}", "name": "n" * 1000} for number in range(HEAD_BYTES // 1000 + 80)]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_long_first_line_is_a_record_like_a_short_one(cli, pack):
    documents = [{"authors": LONG, "id": "1"}, {"authors": LONG[:1], "id": "2"}]
    data = pack("\n".join(map(json.dumps, documents)).encode())
    assert {done.text for done in load_both_ways(cli, data, "--key", "id")} == {"OK (2 records)\n"}
    assert stored("file") == stored("pipe") == {each["id"]: each for each in documents}


def test_the_records_of_a_long_object_are_found_wherever_they_begin(cli):
    data = json.dumps({"about": "x" * HEAD_BYTES, "data": {"users": LONG}}).encode("utf-16")
    assert [done.code for done in load_both_ways(cli, data, "--key", "id")] == [0, 0]
    assert stored("file") == stored("pipe") == {each["id"]: each for each in LONG}


def test_a_long_object_with_two_places_for_records_is_refused(cli):
    admins = {"admins": {"ada": {"id": 1}}}
    for more in ({"orders": [{"id": 1}]}, admins, {"staff": {"n": 1, **admins}}, {"id": 1}):
        data = json.dumps({"users": LONG, **more}).encode()
        done = cli("load", "--key", "id", stdin=data)
        assert (done.code, "--in users" in done.error, os.listdir()) == (1, True, [])
    assert "--in ." in done.error
    assert cli.ok("load", "--key", "id", "--in", ".", stdin=data) == "OK (1 records)\n"


def test_objects_around_or_beside_the_records_are_no_second_place(cli):
    for data in (
        {"n": 1, "data": {"user": {"id": 9, "posts": [ADA, BOB]}}},
        {"users": [ADA, BOB], "owner": {"id": 9}, "links": {"next": {"href": "/2"}}},
    ):
        assert cli("load", "--key", "id", stdin=json.dumps(data).encode()).code == 0
        assert stored() == USERS


def test_the_key_may_be_a_dotted_path(cli):
    first, second = {"user": {"id": 1}, "amount": 5}, {"user.id": 2}
    for number, data in enumerate(([first, second], {"orders": [first, second]})):
        done = cli("load", "--key", "user.id", "--dir", number, stdin=json.dumps(data).encode())
        assert (done.code, stored(str(number))) == (0, {"1": first, "2": second})
    compound = cli("load", "--key", "user.id", stdin=b'[{"user": {"id": [1]}}]')
    assert "'user.id' must be text or a number" in compound.error


@pytest.mark.parametrize("options", [(), ("--key", "key")], ids=["dump", "records"])
def test_a_damaged_gzip_file_changes_nothing(cli, options):
    lines = b"".join(b'{"key": "%d", "value": "%b"}\n' % (at, b"1" * 200) for at in range(3000))
    whole = gzip.compress(lines, 0)
    for data in (whole.replace(b"111", b"911", 1), whole[:-100]):
        for done in load_both_ways(cli, data, *options):
            assert (done.code, "gzip file is damaged" in done.error, os.listdir()) == (1, True, [])
    assert {done.text for done in load_both_ways(cli, whole, *options)} == {"OK (3000 records)\n"}


def test_an_unfinished_dump_changes_nothing(cli):
    cut = b"".join(b'{"key": "%d", "value": "%b"}\n' % (at, b"1" * 99) for at in range(3000))[:-2]
    for data in (cut, gzip.compress(cut), cut.decode().encode("utf-16"), b"{"):
        for done in load_both_ways(cli, data):
            assert (done.code, "dump is unfinished" in done.error, os.listdir()) == (1, True, [])


def test_the_empty_output_of_a_program_that_has_failed_is_no_dump(cli):
    from_file, from_pipe = load_both_ways(cli, b"")
    for done in (from_pipe, *load_both_ways(cli, gzip.compress(b""))):
        assert (done.code, "input is empty" in done.error) == (1, True)
    # This file is what 0.10.0 wrote for an empty store.
    assert (from_file.text, os.listdir()) == ("OK (0 records)\n", ["file"])


def test_the_dump_of_an_empty_store_loads_by_every_way(cli):
    marram.open("data").close()
    dumps = [cli("dump", "--dir", "data").out]
    for name in ("dump", "dump.gz"):
        cli.ok("dump", name, "--dir", "data")
        dumps.append(Path(name).read_bytes())
    for data in dumps:
        assert {done.text for done in load_both_ways(cli, data)} == {"OK (0 records)\n"}


def test_a_pipe_that_is_no_dump_is_refused_without_a_copy(cli, monkeypatch):
    full = SimpleNamespace(TemporaryFile=Path("none/file").open)
    monkeypatch.setattr("marram.cli.imports.rereading.tempfile", full)
    for line in (b"id,name\n", b'{"id": 1}\n'):
        with piped(line * HEAD_BYTES) as path:
            assert "--key id" in cli("load", path).error
    with piped(b'{"key": "k", "value": ""}\n' * HEAD_BYTES) as path:
        assert "set TMPDIR" in cli("load", path).error and not os.listdir()


def test_the_ids_of_mongoexport_are_keys(cli):
    records = [{"_id": {"$oid": "65a1"}, "status": "new"}, {"_id": {"$numberLong": "7"}}]
    lines = "\n".join(map(json.dumps, records)).encode()
    assert "--key _id" in cli("load", "--dir", "data", stdin=lines).error
    cli.ok("load", "--key", "_id", "--dir", "data", stdin=lines)
    assert stored() == {"65a1": records[0], "7": records[1]}
    compound = cli("load", "--key", "_id", "--dir", "data", stdin=b'[{"_id": {"a": 1}, "b": "x"}]')
    assert compound.code == 1 and "Try" not in compound.error


def test_the_advice_for_several_pages_of_records_keeps_the_key(cli):
    Path("pages").write_text('{"n": 1, "users": [{"id": 1}]}\n{"n": 1, "users": [{"id": 2}]}')
    error = cli("load", "pages", "--key", "id", "--dir", "data").error
    cli.ok(*shlex.split(error.partition("Try: marram ")[2]))
    assert stored() == {"1": {"id": 1}, "2": {"id": 2}}


def test_json_is_stored_with_its_digits(cli):
    cli.ok("load", "--key", "id", stdin=b'[{"id": 1.10,\n  "n": [12345678901234567890, 1e400]}]')
    assert cli.ok("get", "1.10") == '{"id": 1.10,"n": [12345678901234567890, 1e400]}'


def test_assumptions_about_a_file_are_reported(cli):
    notes = {
        f"Title\n{TABLE}".encode(): "the header is on line 2",
        f'{{"a": {ARRAY}, "b": [{{}}]}}'.encode(): "the objects in 'b' are not loaded",
    }
    for data, note in notes.items():
        assert note in cli("load", "--key", "id", stdin=data).err.decode()


@pytest.mark.parametrize("padding", [PIECE_BYTES - 11, 2 * HEAD_BYTES])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_the_first_accent_may_come_late_or_at_the_end_of_a_piece(cli, padding, encoding):
    name = "x" * padding + "é"
    assert cli("load", "--key", "id", stdin=f"id,name\n1,{name}\n".encode(encoding)).code == 0
    assert stored()["1"]["name"] == name


@pytest.mark.parametrize(
    ("name", "encoding"),
    [
        ("Müller", "cp1252"),
        ("Dvořák", "cp1250"),
        ("Иван", "cp1251"),
        ("Müller", "mac-roman"),
        ("Ada", "utf-16-le"),
        ("Ada", "utf-16-be"),
    ],
)
def test_another_encoding_is_refused_until_it_is_named(cli, name, encoding):
    record = f'{{"id": "2", "name": "{name}"}}'
    row = json.dumps({"key": "2", "value": record}, ensure_ascii=False)
    files = {f"id,name\n1,a\n2,{name}\n": ("--key", "id"), record: ("--key", "id"), row: ()}
    for number, (text, options) in enumerate(files.items()):
        load = ("load", *options, "--dir", number)
        done = cli(*load, stdin=text.encode(encoding))
        assert (done.code, "--encoding" in done.error) == (1, True)
        assert not os.path.exists(str(number))
        cli.ok(*load, "--encoding", encoding, stdin=text.encode(encoding))
        assert stored(str(number))["2"]["name"] == name


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_counts_more_than_the_named_encoding(cli, encoding):
    cli.ok("load", "--key", "id", "--encoding", "cp1252", stdin=GERMAN.encode(encoding))
    assert stored() == USERS


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_shell_reads_a_script_in_the_encoding_of_its_byte_order_mark(cli, encoding):
    cli.ok("shell", "--dir", "data", stdin="put a Ċü\r\nput b 2\r\n".encode(encoding))
    assert [cli.ok("get", "--dir", "data", key) for key in "ab"] == ["Ċü", "2"]


@pytest.mark.slow
def test_a_refusal_shows_a_command_that_works_and_leaves_no_store(cli):
    cases = [
        (TABLE, "", USERS),
        (f"Users, all, 2026\n{GERMAN}", "", USERS),
        (TABLE, "--key no", USERS),
        (TABLE, "--by-name", USERS),
        (ARRAY, "", USERS),
        (ARRAY, "--key no", USERS),
        (ARRAY, "--by-name", USERS),
        (json.dumps(USERS), "", USERS),
        (f"{json.dumps(ADA)}\n{json.dumps(BOB)}", "", USERS),
        (json.dumps({"_default": USERS}), "", USERS),
        (json.dumps({"_default": {"7": ADA, "8": BOB}}), "--key id", USERS),
        ('{"user:1": "Ada"}', "", {"user:1": "Ada"}),
        ('{"a": 1}', "--key id", {"a": 1}),
        ('{"key": "a", "value": {}}', "", {"a": {"key": "a", "value": {}}}),
        *(
            (f'{{"a": {ARRAY}, "b": [{{"id": 1}}]}}', given, USERS)
            for given in ("", "--key id", "--key no", "--key id --in c")
        ),
    ]
    for number, (text, given, expected) in enumerate(cases):
        Path("my file").write_bytes(text.encode())
        error = cli("load", "my file", "--dir", f"{number}/d", *given.split()).err.decode()
        assert not Path(str(number)).exists()
        assert cli(*shlex.split(error.partition("Try: marram ")[2])).code == 0, (text, error)
        assert stored(f"{number}/d") == expected


def test_a_field_that_cannot_be_a_key_is_not_said_to_be_missing(cli):
    for text, is_of_pandas in (
        ('{"id": {"0": 1, "1": 2}, "name": {"0": "Ada", "1": "Bob"}}', True),
        ('[{"id": {"a": 1}, "name": "Ada"}]', False),
    ):
        Path("file").write_text(text)
        error = cli("load", "file", "--dir", "d", "--key", "id").err.decode()
        assert "'id' must be text or a number" in error and "no field" not in error
        assert ('orient="records"' in error) is is_of_pandas


def test_a_file_that_cannot_be_read_is_refused_with_the_cause_and_leaves_no_store(cli):
    causes = {
        b"PK\x03\x04": "save it as CSV",
        b"REDIS0011": "marram import",
        b"\0" * 9: "not text",
        b"": "no header",
        b"id,a,a\n1,2,3": "2 columns are named 'a'",
        b'id,a\n1,x\n2,"y\n3,z': "line 3: not CSV",
        gzip.compress(TABLE.encode())[:-9]: "cut short",
        b'[{"id": 1},\n{"id": 2,}]': "line 2: not JSON",
        b'[{"id": 1}': "the end of the file",
        b'{"id": 1, "n": NaN}': "NaN is not JSON",
        b"// note\n[{}]": "line 1: not JSON",
        b"[" * 200_000: "nested too deeply",
        "id\né".encode() + b"\xe9": "line 2: not UTF-8",
        b"id,a\n,1": "1 record skipped",
        b"id\n" + b"k" * 70_000: "too long",
        b"id,column 3,,x": "named 'column 3'",
    }
    for data, cause in causes.items():
        done = cli("load", "--key", "id", stdin=data)
        assert (done.code, cause in done.err.decode(), os.listdir()) == (1, True, []), done
    long = json.dumps({"key": "k" * 70_000, "value": ""}).encode()
    for last in (b"{}", long):
        assert "line 2" in cli("load", stdin=b'{"key": "a", "value": ""}\n' + last).error
        assert os.listdir() == []


def test_records_without_a_key_of_their_own_are_reported_and_the_others_loaded(cli):
    rows = "".join(f"{number},x\n" for number in range(2, 2002))
    done = cli("load", "--key", "id", stdin=f'id,a\n1,"a\nb"\n{rows}1,c\n,d\n0,e,f\nEnd\n'.encode())
    assert done.err.decode().splitlines() == [
        "line 2004: the key '1' is on line 2 already",
        "line 2005: the column 'id' is empty",
        "line 2006: the header has 2 cells, and this row 3",
        "line 2007: the header has 2 cells, and this row 1; if only empty cells at its end "
        "differ, give --pad-rows",
        "Error: 4 records skipped, and 2001 loaded",
    ]
    assert (done.code, stored()["1"]["a"]) == (1, "a\nb")
    done = cli("load", "--key", "id", "--json", stdin=b'[{"id": null},\n{"id": 5},\n{"id": "5"}]')
    report = json.loads(done.out)
    assert (report["records"], [each["line"] for each in report["examples"]]) == (1, [1, 3])


def test_a_line_that_ends_within_a_string_says_where_that_begins(cli):
    assert "string starting at character 9;" in cli("load", stdin=b'{"key": "a\n').error


def test_a_late_error_says_how_much_was_loaded(cli):
    lines = b"".join(b'{"id": %d}\n' % number for number in range(2500))
    error = cli("load", "--key", "id", stdin=lines + b"oops").error
    assert error.startswith("Error: line 2501: not JSON")
    assert error.endswith(f"; {len(stored())} records were loaded")


@pytest.mark.parametrize("options", [(), ("--key", "key")], ids=["dump", "records"])
def test_an_interrupted_load_says_how_much_it_loaded(cli, monkeypatch, options):
    lines = b"".join(b'{"key": "%d", "value": "1"}\n' % number for number in range(2500))
    apply = StoreSink.apply

    def interrupt_the_last(sink: StoreSink, rows: list[Row]) -> None:
        if len(rows) < 1000:
            raise KeyboardInterrupt
        apply(sink, rows)

    monkeypatch.setattr(StoreSink, "apply", interrupt_the_last)
    done = cli("load", *options, stdin=lines)
    assert (done.code, done.out, len(stored())) == (130, b"", 2000)
    assert (
        done.err.strip() == b"interrupted; 2000 records loaded, and possibly some of the next 500"
    )


def test_records_go_to_a_keyspace_of_a_server(cli, tmp_path):
    with serving(tmp_path) as running:
        place = ("--connect", ":".join(map(str, running.address())), "-n", 3)
        cli.ok("load", *place, "--key", "id", stdin=TABLE.encode())
        assert json.loads(cli.ok("get", *place, "007")) == ADA


def test_a_dump_may_be_gzipped_marked_or_in_a_named_pipe(cli):
    line = '{"key": "a", "value": "\\"é\\""}\r\n'
    forms = [line.encode("utf-8-sig"), line.encode("utf-16"), gzip.compress(line.encode())]
    for number, data in enumerate(forms):
        with piped(data) as path:
            cli.ok("load", "--dir", number, path)
        assert stored(str(number)) == {"a": "é"}


def test_json_may_be_cut_into_pieces_anywhere(monkeypatch):
    values = {"a": -1.5e-10, "b": '\\"' * 20 + "😀", "c": [True, None, {"d": 10**30}], "e": 12}
    text = json.dumps(values, indent=1)
    for piece in range(1, len(text)):
        monkeypatch.setattr(json_reader, "_PIECE", piece)
        records = list(json_records(io.StringIO(text), text, None, None, _Report()))
        assert {key: json.loads(value) for _, key, value in records} == values
        assert [line for line, _, _ in records] == [2, 3, 4, 11]
        with pytest.raises(InvalidArgument, match="not JSON"):
            list(json_records(io.StringIO(text[:piece]), text, None, None, _Report()))


@pytest.mark.slow
def test_a_large_file_is_refused_without_reading_it_all(cli):
    records = ", ".join(f'{{"id": {number}}}' for number in range(100_000))
    for text in (f"[{records}]", f'{{"users": [{records}]}}', f"[{{oops}}, {records}]"):
        for given in ([], ["--key", "no"]):
            assert cli("load", *given, stdin=text.encode()).code == 1
            assert len(sys.stdin.buffer.read()) > len(text) / 2


@pytest.mark.slow
@pytest.mark.parametrize("form", ["[%s]", '{"users": [%s]}', "csv"])
def test_reading_takes_memory_for_a_slice_and_not_for_the_file(form):
    count, value = 20_000, "v" * 1000
    if form == "csv":
        text = "id,v\n" + "".join(f"{number},{value}\n" for number in range(count))
        records = csv_records(io.StringIO(text), text[:5000], "id", _Report(), Dialect())
    else:
        text = form % ",".join(f'{{"id":{number},"v":"{value}"}}' for number in range(count))
        first, second = io.StringIO(text), io.StringIO(text)
    tracemalloc.start()
    try:
        if form != "csv":
            within = place_of_records(text[:5000], "id", lambda: first, _Report())
            records = json_records(second, text[:5000], "id", within, _Report())
        assert sum(map(len, unique_slices(records, _Report()))) == count
        assert tracemalloc.get_traced_memory()[1] < len(text) / 4
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("excess", [0, 1, 5000])
def test_a_json_record_is_not_read_past_its_limit(monkeypatch, excess):
    monkeypatch.setattr(json_reader, "MAX_CHARACTERS", 1024)
    monkeypatch.setattr(json_reader, "_PIECE", 64)
    text = io.StringIO('{"id": 0'.ljust(1023 + excess) + "}\n" + '{"id": 1}\n' * 200)
    records = json_records(text, "", "id", None, _Report())
    if excess:
        with pytest.raises(InvalidArgument, match="line 1: a record has over 1024 characters"):
            next(records)
    else:
        assert len(next(records)[2]) == 1024
    assert text.tell() < 1050
