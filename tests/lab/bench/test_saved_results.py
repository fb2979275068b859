"""Results are kept whole, without secrets, and drawn from what was kept."""

from __future__ import annotations

import json
import struct
import zlib
from pathlib import Path

import pytest

from marram.errors import InvalidArgument
from marram.lab.bench.plot import footer, save_plot
from marram.lab.bench.result_files import check, read_result, write_result
from marram.lab.bench.results import beside_result
from marram.lab.bench.target import parse_endpoint
from tests.cli.running import Cli
from tests.lab.bench.samples import about, load_of, load_sample, measured_sample

pytestmark = pytest.mark.slow


def beside_sample():
    loads = [load_of(), load_of(parse_endpoint("redis://127.0.0.1:6379"))]
    return beside_result(loads, [[measured_sample(2.0), measured_sample(4.0)]], about())


SAMPLES = {"load": load_sample, "beside": beside_sample}


@pytest.fixture
def cli(monkeypatch, capfdbinary) -> Cli:
    return Cli(monkeypatch, capfdbinary)


def pixels(path: Path) -> tuple[int, int, bytes]:
    """Width, height and the unpacked image data of a PNG."""
    data = path.read_bytes()
    assert data.startswith(b"\x89PNG\r\n\x1a\n")
    width, height = struct.unpack(">II", data[16:24])
    parts, at = [], 8
    while at < len(data):
        (size,) = struct.unpack(">I", data[at : at + 4])
        if data[at + 4 : at + 8] == b"IDAT":
            parts.append(data[at + 8 : at + 8 + size])
        at += size + 12
    return width, height, zlib.decompress(b"".join(parts))


@pytest.mark.parametrize("name", SAMPLES)
def test_what_was_written_is_read_again(tmp_path, name):
    result = SAMPLES[name]()
    path = str(tmp_path / "result.json")
    write_result(result, path)
    assert read_result(path) == json.loads(json.dumps(result)) == check(result)


@pytest.mark.parametrize("name", SAMPLES)
def test_a_result_says_what_it_was_measured_on_and_no_password(name):
    result = SAMPLES[name]()
    text = json.dumps(result)
    assert "secret" not in text
    assert result["about"]["command"] == (
        "marram bench --connect marram://***@127.0.0.1:7379 --clients 2"
    )
    assert {"cpu", "kernel", "python", "versions", "durability", "started"} <= set(result["about"])


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"marram_bench": 2}, "format 2"),
        ({"kind": "race"}, "unknown kind"),
        ({"about": {"cpu": "x"}}, "lacks these fields"),
    ],
)
def test_an_invalid_result_is_refused_with_a_reason(tmp_path, change, message):
    path = tmp_path / "result.json"
    path.write_text(json.dumps({**load_sample(), **change}))
    with pytest.raises(InvalidArgument, match=message):
        read_result(str(path))


@pytest.mark.parametrize("text", ["", "[]", "{}", "no JSON"])
def test_any_other_file_is_refused(tmp_path, text):
    path = tmp_path / "other.json"
    path.write_text(text)
    with pytest.raises(InvalidArgument, match=r"other\.json: "):
        read_result(str(path))


@pytest.mark.parametrize("member", ["settings", "histogram", "latency_ms", "target"])
def test_a_result_without_a_member_is_refused(member):
    result = load_sample()
    del result[member]
    with pytest.raises(InvalidArgument, match=member):
        check(result)


# -- pictures --------------------------------------------------------------------------------------


def test_a_load_becomes_a_picture(tmp_path):
    path = tmp_path / "one.png"
    save_plot([load_sample()], str(path))
    width, height, data = pixels(path)
    assert width > 1000
    assert height > 200
    assert len(set(data)) > 50  # it is not blank


def test_a_picture_follows_from_the_figures(tmp_path):
    paths = [tmp_path / f"{number}.png" for number in range(3)]
    other = load_sample()
    other["histogram"]["buckets"][-1][0] += 300
    other["histogram"]["maximum"] *= 100
    for path, result in zip(paths, (load_sample(), load_sample(), other), strict=True):
        save_plot([result], str(path))
    first, again, changed = map(pixels, paths)
    assert first == again != changed


def test_a_pictures_footer_has_what_is_needed_to_repeat_the_run():
    found = {**load_sample()["about"], "versions": {"redis-server": "1.2.3"}}
    lines = "\n".join(footer([{**load_sample(), "about": found}]))
    for word in (
        "2 x Some CPU",
        "8 GiB",
        "ext4",
        "Linux 6.1",
        "redis-server 1.2.3",
        "abc1234",
        "durability: sync",
        "$ marram bench --connect marram://***@",
    ):
        assert word in lines


def test_several_loads_share_a_picture_and_their_footer_says_things_once(tmp_path):
    save_plot([load_sample(), load_sample()], str(tmp_path / "both.png"))
    assert footer([load_sample(), load_sample()]) == footer([load_sample()])


def test_only_the_load_of_one_server_is_drawn(tmp_path):
    for results in ([], [beside_sample()], [load_sample(), beside_sample()]):
        with pytest.raises(InvalidArgument):
            save_plot(results, str(tmp_path / "x.png"))
    assert list(tmp_path.iterdir()) == []


def test_a_load_of_no_requests_can_be_drawn(tmp_path):
    result = load_sample()
    result["histogram"] = {**result["histogram"], "count": 0, "buckets": [], "total": 0}
    result["timeline"] = []
    save_plot([result], str(tmp_path / "none.png"))
    assert pixels(tmp_path / "none.png")[0] > 1000


def test_results_are_drawn_again(cli, tmp_path):
    for name in "ab":
        write_result(load_sample(), str(tmp_path / f"{name}.json"))
    first, second = (str(tmp_path / f"{name}.json") for name in "ab")
    text = cli.ok("bench", "plot", first, second)
    pictures = [Path(line) for line in text.splitlines()]
    assert [path.name for path in pictures] == ["a.png", "b.png"]
    both = tmp_path / "both.png"
    assert cli.ok("bench", "plot", first, second, "--plot", both) == f"{both}\n"
    for path in (*pictures, both):
        assert path.read_bytes().startswith(b"\x89PNG")


def test_a_file_that_is_not_a_result_is_reported(cli, tmp_path):
    path = tmp_path / "other.json"
    path.write_text("{}")
    done = cli("bench", "plot", path)
    assert (done.code, done.error) == (1, f"Error: {path}: this is not a result of marram bench")
