"""A result is served only to the code and the constants that computed it, in any process."""

import inspect
import os
import pickle
import subprocess
import sys
import threading
from importlib import invalidate_caches
from textwrap import dedent
from types import ModuleType

import pytest

import marram
from marram.api.memo import replaced

IMPORTS = """
import argparse, collections, configparser, contextlib, dataclasses, datetime, enum, functools, io
import logging, operator, os, re, string, threading, time, typing
"""


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with marram.open(tmp_path_factory.mktemp("store"), durability="none") as db:
        yield db


@pytest.fixture
def db(store):
    store.clear()
    return store


@pytest.fixture
def run(db, monkeypatch):
    """Return a function that runs a program, as a new process would, and returns its module."""

    def run(source, name="program", file="/srv/program.py", **names):
        replaced._firsts.clear()
        replaced._looks.clear()
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        vars(module).update(names, __file__=file, db=db)
        cell(module, IMPORTS + dedent(source))
        return module

    return run


def cell(module, source):
    exec(compile(source, module.__file__, "exec", dont_inherit=True), vars(module))  # noqa: S102


def returning(expression, rest=""):
    """Return a program whose memoized function comes first, and returns this expression."""
    return f"@db.memoize()\ndef answer():\n    return {expression}\n{dedent(rest)}"


# In each of these programs, answer() returns the number that replaces the $.
EDITS = {
    "a constant": returning("RATE", "RATE = $"),
    "a helper": returning("helper()", "def helper(): return $"),
    "a helper's helper": returning("one()", "def one(): return two()\ndef two(): return N\nN = $"),
    "a helper's default": returning("helper()", "def helper(n=$): return n"),
    "a helper's closure": returning("helper()", "helper = (lambda n: lambda: n)($)"),
    "a helper's attribute": returning("helper.rate", "def helper(): pass\nhelper.rate = $"),
    "a docstring that is read": returning("int(helper.__doc__)", "def helper(): '$'"),
    "recursion": returning("a(1)", "def a(n): return b(n)\ndef b(n): return a(0) if n else $"),
    "a comprehension": returning("[RATE for _ in 'a'][0]", "RATE = $"),
    "a built-in name": returning("len('a')", "def len(text): return $"),
    "a library's function": returning("pick(1, 2)", "pick = (min, max)[$ - 1]"),
    "a dict": returning("max(RATES.values())", "RATES = {'de': $}"),
    "an item": returning("RATES['de']", "RATES = {'de': $}"),
    "get()": returning("RATES.get('de', 0)", "RATES = {'de': $}"),
    "the key of +=": returning(
        "helper(collections.Counter())", "KEY = $\ndef helper(n): n[KEY] += 1; return max(n)"
    ),
    "a large dict": returning("max(RATES.values())", "RATES = dict.fromkeys(range(500), $)"),
    "a set": returning("max(RATES)", "RATES = {0, $}"),
    "a list of itself": returning("LOOP[0]", "LOOP = [$]; LOOP.append(LOOP)"),
    "an order": returning("STEPS[0]()", "STEPS = [lambda n=n: n for n in ($, 3 - $)]"),
    "a table of helpers": returning("[*TABLE.values()][0]()", "TABLE = {'a': lambda: $}"),
    "a bound method": returning("look('a')", "look = {'a': $}.get"),
    "a date": returning("DAY.day", "DAY = datetime.date(2026, 1, $)"),
    "a pattern": returning("int(DIGIT.search('12')[0])", "DIGIT = re.compile('$')"),
    "a template": returning("int(TEXT.substitute())", "TEXT = string.Template('$')"),
    "a text wrapper": returning(
        "int(W.fill('a')[0])", "import textwrap; W = textwrap.TextWrapper(initial_indent='$')"
    ),
    "an encoder's method": returning(
        "int(encode([0, 0])[2])", "import json; encode = json.JSONEncoder(separators='$:').encode"
    ),
    "a getter": returning("pick([0, 1, 2])", "pick = operator.itemgetter($)"),
    "an array": returning("int(A[0])", "import numpy; A = numpy.array([$])"),
    "a table": returning("int(T['a'][0])", "import pandas; T = pandas.DataFrame({'a': [$]})"),
    "options": returning("args.rate", "args = argparse.Namespace(rate=$)"),
    "all options": returning("vars(args)['rate']", "args = argparse.Namespace(rate=$)"),
    "a partial": returning("helper()", "helper = functools.partial(max, 0, $)"),
    "lru_cache": returning("helper()", "@functools.cache\ndef helper(): return $"),
    "a memoized helper": returning("helper()", "@db.memoize()\ndef helper(): return N\nN = $"),
    "a task": returning("helper()", "@db.queue('q').task()\ndef helper(): return $"),
    "a context manager": returning(
        "helper().__enter__()", "@contextlib.contextmanager\ndef helper(): yield $"
    ),
    "a decorator without wraps": returning(
        "helper()", "@(lambda f: lambda: f())\ndef helper(): return $"
    ),
    "a library's object": returning(
        "int(helper(0))", "import numpy\n@numpy.vectorize\ndef helper(n): return $"
    ),
    "singledispatch": returning(
        "helper(0)", "helper = functools.singledispatch(abs); helper.register(int, lambda n: $)"
    ),
    "a class's attribute": returning("Config.rate", "class Config: rate = $"),
    "a method": returning("Tax().rate()", "class Tax:\n def rate(self): return $"),
    "a property": returning("Tax().rate", "class Tax:\n @property\n def rate(self): return $"),
    "a base": returning("Tax.rate()", "class A: rate = staticmethod(lambda: $)\nclass Tax(A): ..."),
    "a field": returning("Tax().rate", "@dataclasses.dataclass\nclass Tax: rate: int = $"),
    "a model": returning(
        "Tax().rate", "import pydantic\nclass Tax(pydantic.BaseModel): rate: int = $"
    ),
    "an enum": returning("Rate.FULL.value", "class Rate(enum.Enum): FULL = $"),
    "a named tuple": returning("TAX[0]", "TAX = collections.namedtuple('Tax', 'rate')($)"),
    "a subclass of str": returning("int(RATE)", "class Text(str): ...\nRATE = Text('$')"),
    "an object": returning(
        "tax.on(1)",
        """
        class Tax:
            def __init__(self): self.rate = 0
            def set(self, rate): self.rate = rate
            def on(self, net): return net * self.rate
        tax = Tax(); tax.set($)
        """,
    ),
    "an object that its constructor fills": returning(
        "config.get('rate')",
        """
        class Config:
            def __init__(self, values): self.load(values)
            def load(self, values): self.values = dict(values)
            def get(self, name): return self.values[name]
        config = Config({"rate": $})
        """,
    ),
    "an object with items": returning(
        "config['rate']",
        """
        class Config:
            def __init__(self): self.values = {}
            def __setitem__(self, name, value): self.values[name] = value
            def __getitem__(self, name): return self.values[name]
        config = Config(); config["rate"] = $
        """,
    ),
    "a registered subclass": returning(
        "Tax.kinds[0].rate",
        """
        class Tax:
            kinds = []
            def __init_subclass__(cls): Tax.kinds.append(cls)
        class Full(Tax): rate = $
        """,
    ),
    "a ConfigParser": returning(
        "ini.getint('a', 'n')", "ini = configparser.ConfigParser(); ini['a'] = {'n': $}"
    ),
    "a section": returning(
        "int(a['n'])", "ini = configparser.ConfigParser(); ini['a'] = {'n': $}; a = ini['a']"
    ),
    "a ChainMap": returning("config['n']", "config = collections.ChainMap({}, {'n': $})"),
    "a UserDict": returning("c['n']", "class C(collections.UserDict): ...\nc = C(n=$)"),
    "a library's dict": returning(
        "max(RATES)", "import logging.config; RATES = logging.config.ConvertingDict({$: 0})"
    ),
    "a library's tuple": returning("DAY.tm_mday", "DAY = time.strptime('2000 $', '%Y %d')"),
    "globals()": returning("globals()['hel' + 'per']()", "def helper(): return $"),
    "a manager of Django's": returning(
        "Row.objects.manager.all()",
        """
        class Own:
            def all(self): return $
        members = {"__module__": "json", "__get__": lambda self, *_: self}
        class Row: objects = type("ManagerDescriptor", (), members)()
        Row.objects.manager = Own()
        """,
    ),
    "a library's value": returning("A.tolist()[0]", "import array; A = array.array('i', [$])"),
    "getdoc()": returning("int(getdoc(helper))", "from inspect import getdoc\ndef helper(): '$'"),
    "what format() reads": returning(
        "int('{0.n}'.format(tax))", "class T: ...\ntax = T(); tax.n = $"
    ),
    "a helper with getattr()": returning(
        "read(tax, 'n')", "class T: ...\ntax = T(); tax.n = $\ndef read(a, b): return getattr(a, b)"
    ),
    "a query of pandas": returning(
        "len(T.query('a < @N'))", "import pandas; T, N = pandas.DataFrame({'a': [0, 1]}), $"
    ),
    "a class with __setattr__()": returning(
        "tax.rate",
        """
        class Tax(dict):
            __getattr__ = dict.get
            def __setattr__(self, name, value): self[name] = value
        tax = Tax(rate=$)
        """,
    ),
    "setters with the names of other calls": returning(
        "json.load(io.StringIO('1')) * (set().add(0) or tax.rate)",
        """
        import json
        class Tax:
            def load(self, rate): self.rate = rate
            def add(self, rate): self.rate += rate
        tax = Tax(); tax.load($)
        """,
    ),
    "a constant in globals()": returning("globals()['RATE']", "RATE = $"),
    "an array of objects": returning("A[0]", "import numpy; A = numpy.array([$, None])"),
    "a table of lists": returning(
        "T['a'][0][0]", "import pandas; T = pandas.DataFrame({'a': [[$]]})"
    ),
    "getattr()": returning("getattr(tax, 'ra' + 'te')", "class T: ...\ntax = T(); tax.rate = $"),
    "a dict that is also written": returning(
        "helper()", "ARGS = {'n': $}\ndef helper(): ARGS['at'] = time.time(); return {**ARGS}['n']"
    ),
    "a copy that is written": returning(
        "helper()", "def helper(a={0: $}): a = dict(a); a[1] = 0; return a[0]"
    ),
    "what is printed and captured": returning(
        "helper()",
        """
        N = $
        def show(): print(N)
        def helper():
            with contextlib.redirect_stdout(io.StringIO()) as text: show()
            return int(text.getvalue())
        """,
    ),
    "what is printed into a file": returning(
        "helper(io.StringIO())", "N = $\ndef helper(f): print(N, file=f); return int(f.getvalue())"
    ),
    "a default that is set": returning("ARGS.setdefault('a', 0) + ARGS['n']", "ARGS = {'n': $}"),
    "the own singledispatch": """
        memoized = db.memoize()(functools.singledispatch(abs))
        memoized.register(int, lambda number: $)
        answer = lambda: memoized(0)
        """,
    "a decorator as wrapt keeps it": """
        decorated = functools.lru_cache(lambda: decorated._self_wrapper())
        decorated._self_wrapper = lambda: $
        answer = db.memoize(name="f")(lambda: decorated())
        """,
    "the own decorator": """
        def scaled(function): return functools.wraps(function)(lambda: function() * RATE)
        @db.memoize()
        @scaled
        def answer(): return 1
        RATE = $
        """,
    "a bound helper's global": """
        def helper(): return RATE
        RATE = $
        answer = (lambda bound: db.memoize(name="f")(lambda: bound()))(helper)
        """,
    "a passed helper's global": """
        def helper(): return RATE
        RATE = $
        answer = lambda: db.memoize(name="f")(lambda given: given())(helper)
        """,
    "an argument's method": """
        @dataclasses.dataclass
        class Tax:
            def rate(self): return $
        answer = lambda: db.memoize(name="f")(lambda taxes: taxes[0].rate())([Tax()])
        """,
    "a pickled argument's method": """
        class Tax:
            def rate(self): return $
        answer = lambda: db.memoize(name="f", allow_pickle=True)(lambda tax: tax.rate())(Tax())
        """,
    "a global that an uncalled method assigns": """
        RATE = $
        class Shop:
            def reset(self): global RATE; RATE = 0
            @db.memoize(ignore=("self",))
            def price(self): return RATE
        answer = Shop().price
        """,
    "a dict that an uncalled method fills": returning(
        "Shop().rate('de')",
        """
        RATES = {"de": $}
        class Shop:
            def rate(self, country): return RATES[country]
            def store(self, country, rate): RATES[country] = rate
            def reset(self): self.store("de", 0)
        """,
    ),
    "a class's attribute with an uncalled setter": returning(
        "Config.read()",
        """
        class Config:
            rate = $
            @staticmethod
            def reset(): Config.rate = 0
            @staticmethod
            def read(): return Config.rate
        """,
    ),
    "a setter with the name of a dict's method": returning(
        "Shop().rate()",
        """
        class Config:
            def __init__(self): self.values = {}
            def update(self, **values): self.values.update(values)
            def rate(self): return self.values["rate"]
        class Shop:
            def rate(self): found = {}; found.update(rate=config.rate()); return found["rate"]
        config = Config(); config.update(rate=$)
        """,
    ),
    "an object with __setattr__()": returning(
        "config.rate",
        """
        class Config:
            def __init__(self): object.__setattr__(self, "values", {})
            def __getattr__(self, name): return self.values[name]
            def __setattr__(self, name, value): self.values[name] = value
        config = Config(); config.rate = $
        """,
    ),
    "a long index": returning(
        "int(INDEX[500])", "import pandas; INDEX = pandas.Index([0] * 500 + [$] + [0] * 500)"
    ),
    "another method": """
        class Shop:
            @db.memoize(ignore=("self",))
            def price(self): return self.rate()
            def rate(self): return $
        answer = Shop().price
        """,
    "a subclass's method": """
        class Shop:
            @db.memoize(key=lambda self: 0)
            def price(self): return self.rate()
        class Branch(Shop):
            def rate(self): return $
        answer = Branch().price
        """,
}


@pytest.mark.parametrize("source", EDITS.values(), ids=EDITS)
def test_an_edit_is_a_miss_and_the_same_code_a_hit(db, run, source):
    source = dedent(source)
    assert [run(source.replace("$", each)).answer() for each in "12"] == [1, 2]
    stored = len(db)
    moved = "\n# A comment.\n" + source.replace("$", "1")
    assert run(moved, file="/home/program.py").answer() == 1
    assert len(db) == stored


@pytest.mark.parametrize(
    "change",
    [
        "RATE = 2",
        "RATE = 1.0",
        "def helper(): return 2",
        "helper.__code__ = (lambda: 2).__code__",
        "def abs(number): return 2",
        "RATES['de'] = 2",
        "NAMES.append('b')",
        "LARGE.append(0)",
        "Tax.rate = 2",
        "Tax.on = lambda self: 2",
        "tax.share = 2",
        "args.rate = 2",
    ],
)
def test_a_change_in_a_running_process_is_seen_by_the_next_call(run, change):
    notebook = run(
        returning(
            "repr([RATE, helper(), abs(1), RATES['de'], NAMES, len(LARGE), tax.on(), args.rate])",
            """
            RATE, RATES, NAMES, LARGE = 1, {"de": 1}, ["a"], [0] * 1000
            args = argparse.Namespace(rate=1)
            def helper(): return 1
            class Tax:
                rate = 1
                def on(self): return self.rate, self.share
            tax = Tax(); tax.share = 1
            """,
        )
    )
    before = notebook.answer()
    cell(notebook, change)
    assert notebook.answer() == notebook.answer.__wrapped__() != before


FRAME = "import pandas; DATA = pandas.DataFrame({'n': [1, 2], 's': ['a', None]})"
CONNECTING = """
import atexit, sqlite3
def connect(number):
    made = sqlite3.connect(":memory:")
    atexit.register(made.close)
    made.execute(f"pragma user_version = {number}")
    return made
def read(connection): return connection.execute("pragma user_version").fetchone()[0]
"""
# Each row has a program, what its memoized function returns, and a change.
CHANGES = {
    "an object's new attribute": ("class A: n = 1\na = A()", "a.n", "a.n = 2"),
    "a class's new attribute": ("class A: n = 1\nclass B(A): ...", "B.n", "B.n = 2"),
    "a large dict's order": (
        "DATA = dict.fromkeys(range(500), 1)",
        "next(iter(DATA))",
        "DATA[0] = DATA.pop(0)",
    ),
    "a large dict": ("DATA = dict.fromkeys(range(500), 1)", "DATA[0]", "DATA[0] = 2"),
    "a dict's proxy": ("D = {0: 1}; DATA = type(vars(int))(D)", "DATA[0]", "D[0] = 2"),
    "an app's state": (
        """
        members = {"__getattr__": lambda self, name: self._state[name]}
        state = type("State", (), {"__module__": "starlette.datastructures", **members})()
        state._state = {"rate": 1, "started": time.time()}
        """,
        "state.rate",
        "state._state['rate'] = 2",
    ),
    "many rows": ("DATA = [{'n': 1} for _ in range(500)]", "DATA[-1]['n']", "DATA[-1]['n'] = 2"),
    "an array": ("import numpy; DATA = numpy.ones((2, 2)).T", "str(DATA)", "DATA[0, 1] = 2"),
    "a read-only view": (
        "import numpy; base = numpy.ones(2); DATA = base[:]; DATA.flags.writeable = False",
        "str(DATA)",
        "base[0] = 2",
    ),
    "a column": (FRAME, "DATA.to_csv()", "DATA['n'] *= 10"),
    "a cell": (FRAME, "DATA.to_csv()", "DATA.loc[1, 's'] = 'b'"),
    "a label": (FRAME, "DATA.to_csv()", "DATA.columns = ['m', 's']"),
    "an index's name": (FRAME, "DATA.to_csv()", "DATA.index.name = 'row'"),
    "an index's zone": (
        FRAME + "; DATA.index = pandas.date_range('2026', periods=2, tz='UTC')",
        "DATA.to_csv()",
        "DATA.index = DATA.index.tz_convert('Asia/Tokyo')",
    ),
    "numbers that become texts": (
        "import pandas; DATA = pandas.Series([1, 2], dtype=object)",
        "repr(DATA[0])",
        "DATA = pandas.Series(['1', '2'], dtype=object)",
    ),
    "a connection": (CONNECTING + "DATA = connect(1)", "read(DATA)", "DATA = connect(2)"),
    "one in a dict": (CONNECTING + "D = {0: connect(1)}", "read(D[0])", "D[0] = connect(2)"),
    "one in a class": (CONNECTING + "class D: c = connect(1)", "read(D.c)", "D.c = connect(2)"),
    "a client": (
        "DATA = threading.Thread(name='a')",
        "DATA.name",
        "DATA = threading.Thread(name='b')",
    ),
    "a client's subclass": (
        "class Client(threading.Thread): ...\nDATA = Client(name='a')",
        "DATA.name",
        "DATA = Client(name='b')",
    ),
}


@pytest.mark.parametrize(("source", "result", "change"), CHANGES.values(), ids=CHANGES)
def test_data_that_is_changed_or_replaced_gives_no_old_result(db, run, source, result, change):
    notebook = run(returning(result, source))
    before = notebook.answer()
    cell(notebook, change)
    after = notebook.answer.__wrapped__()
    assert notebook.answer() == notebook.answer() == after != before
    cell(notebook, returning(result))
    assert notebook.answer() == after
    assert run(returning(result, source)).answer() == before
    assert len(db) == 2


def test_a_cell_that_makes_the_same_client_again_keeps_its_results(run, caplog):
    source = returning("client.base_url.host", "import httpx; client = httpx.Client(verify=False)")
    notebook = run(source)
    key = notebook.answer.key()
    cell(notebook, source)
    assert notebook.answer.key() == key
    assert not caplog.messages
    replaced._log_once.cache_clear()
    cell(notebook, "client = httpx.Client(verify=False, auth=('bob', ''))")
    assert notebook.answer.key() != key
    assert "pass ignore=('client',)" in caplog.text


# This stands for scikit-learn, with what its models hold beside their weights.
MODELS = """
import numpy
class Model:
    def __init__(self, *steps):
        self.steps, self.words, self.client = steps, set("abcdef"), threading.Thread()
        self.random = numpy.random.default_rng()
    def fit(self, slope):
        self.coef_, self.refit_time_ = numpy.array([slope]), time.perf_counter()
        return self
    def predict(self):
        self._stop_words_id = self.random.random()
        return int(self.coef_[0]) * (self.steps[0].predict() if self.steps else 1)
"""


@pytest.mark.parametrize("kind", ["sklearn.Model", "Own"])
def test_a_model_counts_by_its_content_however_it_was_used(db, run, caplog, kind):
    sklearn = run(MODELS, "sklearn", "/venv/site-packages/sklearn.py")
    rest = f"class Own(sklearn.Model): ...\nmodel = {kind}(step := sklearn.Model().fit($)).fit(1)"
    for uses, slope in enumerate("2525"):
        program = run(returning("model.predict()", rest.replace("$", slope)), sklearn=sklearn)
        for _ in range(uses):
            program.model.predict()
        assert program.answer() == program.answer() == int(slope)
    assert len(db) == 2
    program.step.fit(7)
    assert program.answer() == 7
    cell(program, rest.replace("$", "2"))
    assert program.answer() == 2
    assert len(db) == 3
    assert not caplog.messages


# Each of these expressions reads the variable TENANT, with the rest of its program.
ENVIRONMENT = {
    "os.environ['TENANT']": "",
    "os.environ.get('TENANT')": "",
    "os.getenv('TENANT', default=str(0))": "",
    "[os.getenv('TENANT') for _ in 'a'][0]": "",
    "'TENANT' in os.environ and os.environ.copy().popitem()[1]": "",
    "getenv('TENANT')": "from os import getenv",
    "env['TENANT']": "from os import environ as env",
    "os.environ[NAME]": "NAME = 'TENANT'",
    "max(map(os.getenv, NAMES))": "NAMES = ['TENANT']",
    "setting('TENANT')": "def setting(name): return os.environ[name]",
    "helper()": "def helper():\n from os import getenv\n return getenv('TENANT')",
}


@pytest.mark.parametrize(("result", "rest"), ENVIRONMENT.items())
def test_an_environment_variable_counts_and_is_not_shown(
    db, run, monkeypatch, caplog, result, rest
):
    caplog.set_level("DEBUG", "marram.memo")
    source = returning(f"len({result})", rest)
    for secret in ("secret", "another secret", "secret"):
        monkeypatch.setenv("UNREAD", str(len(caplog.text)))
        monkeypatch.delenv("TENANT", raising=False)
        monkeypatch.setenv("TENANT", secret)
        assert (program := run(source)).answer() == len(secret)
    assert len(db) == 2
    monkeypatch.setenv("TENANT", "a third secret!")
    assert program.answer() == 15
    assert "os.environ.TENANT" in caplog.text
    assert "secret" not in caplog.text + repr([*db.scan()])


@pytest.mark.parametrize(
    "source",
    [
        "@db.memoize(ignore=('os.environ.TENANT',))\ndef answer(): os.getenv('TENANT')",
        "@db.memoize(ignore=('os.environ',))\ndef answer(): os.getenv('TENANT')",
        "@db.memoize()\ndef answer(): logging.debug('%s', os.environ.get('TENANT'))",
        "@db.memoize()\ndef answer(): logging.debug('%s', os.getenv('TENANT'))",
        "@db.memoize()\ndef answer(): return os.getenv('ROLE') == 'TENANT'",
    ],
)
def test_an_environment_variable_that_is_ignored_logged_or_unread_does_not_count(
    run, monkeypatch, source
):
    key = run(source).answer.key()
    monkeypatch.setenv("TENANT", "a")
    assert run(source).answer.key() == key


def test_a_function_that_loads_its_environment_keeps_its_results(db, run, monkeypatch):
    source = returning("computed.append(os.environ.update(TENANT='a')) or os.environ['TENANT']")
    monkeypatch.setenv("TENANT", "")
    computed = []
    for _ in range(2):
        del os.environ["TENANT"]
        program = run(source, computed=computed)
        assert program.answer() == program.answer() == "a"
    assert len(computed) == 1


def test_a_global_view_counts_by_its_store(db, run, tmp_path):
    with marram.open(tmp_path, durability="none") as other:
        db.dict("users")["a"], other.dict("users")["a"] = "Ada", "Bob"
        programs = (run(returning("users['a']"), users=each.dict("users")) for each in (db, other))
        assert [each.answer() for each in programs] == ["Ada", "Bob"]


@pytest.mark.parametrize("changes", [1, 3])
def test_data_that_changed_during_computations_counts_again(run, changes):
    program = run(
        """
        FLAGS = []
        @db.memoize(ignore=("meanwhile",))
        def count(number, meanwhile=int): meanwhile(); return len(FLAGS)
        """
    )
    for number in range(changes):
        program.count(number, lambda: program.FLAGS.append(0))
    if changes > 1:
        program.count(-1)
    for _ in range(2):
        program.FLAGS.append(0)
        assert program.count(0) == len(program.FLAGS)


def test_costly_checks_are_logged_once(run, caplog):
    source = "import numpy; DATA = numpy.zeros(300_000); DATA.flags.writeable = $"
    run(returning("len(DATA)", source.replace("$", "False"))).answer()
    assert not caplog.messages
    program = run(returning("len(DATA)", source.replace("$", "True")))
    for program.DATA[0] in range(2):
        program.answer()
    assert ["ignore=('DATA',)" in each for each in caplog.messages] == [True]


# Flask and Django are not installed here, so these stand in for their objects.
WERKZEUG = """
class LocalProxy:
    def __init__(self, get): object.__setattr__(self, "_get_current_object", get)
    __class__ = property(lambda self: type(self._get_current_object()))
    def __getattr__(self, name): return getattr(self._get_current_object(), name)
    def __setattr__(self, name, value): setattr(self._get_current_object(), name, value)
    def __contains__(self, name): return hasattr(self, name)
"""
FLASK = """
from werkzeug import LocalProxy
now = argparse.Namespace(user="ada")
request, g, current_app = (LocalProxy(lambda: now) for _ in range(3))
"""
CONTEXTS = """
import contextvars, flask
from flask import current_app, g, request
tenant, local = contextvars.ContextVar("tenant", default="ada"), threading.local()
local.user = "ada"
"""


@pytest.fixture
def flask(run):
    run(WERKZEUG, "werkzeug", "/venv/site-packages/werkzeug.py")
    return run(FLASK, "flask", "/venv/site-packages/flask.py")


@pytest.mark.parametrize(
    ("path", "source"),
    [
        ("tenant", "def helper(): return tenant.get()"),
        ("local", "def helper(): return local.user"),
        ("local", "def helper(): local.db = 0; return (local or 0).user"),
        ("request", "def helper(): return request.user"),
        ("flask.request", "def helper(): return flask.request.user"),
        ("request", "del request\ndef helper(): from flask import request; return request.user"),
        ("g", "def helper(): g.db = 'db' in g; return getattr(g, 'user', None)"),
        ("own", "class L(threading.local): user = 'ada'\nown = L()\nhelper = lambda: own.user"),
        ("kept", "helper = (lambda kept: lambda: kept.get())(tenant)"),
        (
            "local",
            """
            class Users:
                def enter(self, request): local.user = request.user
                def present(self): return local.user
            def helper(): return Users().present()
            """,
        ),
        (
            "local",
            """
            def switch(user): old = local.user; local.user = user; return old
            def helper(): return switch(local.user)
            """,
        ),
        (
            "local",
            """
            class Users:
                def by(self, name): return getattr(self, "by_" + name)()
                def by_thread(self): return self.present()
                def present(self): return local.user
            def helper(): return Users().by("thread")
            """,
        ),
        (
            "local",
            """
            import pydantic
            class Row(pydantic.BaseModel):
                user: str = ""
                @pydantic.model_validator(mode="after")
                def fill(self): self.user = local.user; return self
            def helper(): return Row().user
            """,
        ),
    ],
)
def test_a_global_of_each_request_is_refused(run, flask, path, source):
    source = CONTEXTS + dedent(source) + "\n" + returning("helper()")
    with pytest.raises(marram.InvalidType, match=rf"key=.* ignore=\('{path}',\)"):
        run(source).answer()
    for way_out in (f"ignore=('{path}',)", "key=lambda: helper()", "track_code=False"):
        assert run(source.replace("memoize()", f"memoize({way_out})")).answer() == "ada"


@pytest.mark.parametrize(
    "source",
    [
        "def helper(): logging.debug('%s of %s', request.user, tenant.get())",
        "def helper(): logging.debug('%s of %s', getattr(local, 'id', 0), tenant.get('-'))",
        "def helper(): tenant.reset(tenant.set('bob'))",
        "def helper():\n if 'db' not in g: g.db = object()\n g.db",
        "def helper(url=''):\n if not hasattr(local, 'db'): local.db = object()\n local.db",
        "def user(): return local.user\nclass Row:\n def save(self): user()\nhelper = Row",
        """
        class Pool:
            def __init__(self): self.local = threading.local()
            def get(self): self.local.db = getattr(self.local, "db", None) or object()
        helper = Pool().get
        """,
    ],
)
def test_a_global_of_each_request_that_affects_no_result_is_accepted(db, run, flask, source):
    program = run(CONTEXTS + dedent(source) + CALLING, computed=[])
    assert [program.answer(number) for number in (1, 2, 1)] == [1, 2, 1]
    assert program.computed == [1, 2]


def test_a_key_that_reads_a_request_does_not_cover_the_callers(run, flask):
    source = "@db.memoize(key=lambda: tenant.get())\ndef helper(): return tenant.get()"
    with pytest.raises(marram.InvalidType, match="answer apart by tenant"):
        run(CONTEXTS + returning("helper()", source)).answer()


def test_the_current_app_and_the_active_language_count(db, run, flask, caplog):
    run("settings = argparse.Namespace(configured=True)", "django.conf")
    source = "def get_language(): return language\ndef gettext(text): return text + language"
    django = run(source, "django.utils.translation", "/venv/site-packages/django/translation.py")
    program = run(CONTEXTS + returning("_(current_app.config['name'])"), _=django.gettext)
    caplog.set_level("DEBUG", "marram.memo")
    apps = {name: threading.Thread() for name in "ab"}
    for name, app in apps.items():
        app.config = {"name": name}
    for name, django.language in ("ad", "bd", "af", "ad", "bd"):
        flask.now = apps[name]
        assert program.answer() == name + django.language
    # The reach is read, and logged, once for each app.
    assert (len(db), len(caplog.messages)) == (3, 2)


@pytest.mark.parametrize(
    "source",
    [
        "from django import show",
        "import django\ndef show(): return django.show()",
        "def show(): from django import show; return show()",
        "import django\nclass Row(django.Model): ...\ndef show(): return Row().query()",
    ],
)
def test_the_active_zone_counts_for_all_code_that_uses_django(db, run, source):
    run("settings = argparse.Namespace(configured=True)", "django.conf")
    timezone = run("def get_current_timezone_name(): return zone", "django.utils.timezone")
    library = "def show(): return timezone.zone\nclass Model: query = staticmethod(show)"
    run(library, "django", "/venv/site-packages/django/__init__.py", timezone=timezone)
    program = run(returning("show()", source) + "\n@db.memoize()\ndef plain(): return 1")
    for timezone.zone in "aba":
        assert (program.answer(), program.plain()) == (timezone.zone, 1)
    assert len(db) == 3
    assert program.answer.forget()
    assert len(db) == 1


def test_the_locale_of_flask_babel_counts(run):
    source = "def get_locale(): return locale\ndef gettext(): return locale"
    babel = run(source, "flask_babel", "/venv/site-packages/flask_babel.py")
    program = run(returning("_()"), _=babel.gettext)
    for babel.locale in "aba":
        assert program.answer() == babel.locale


BABEL = """
context = argparse.Namespace(babel_locale=None)
def _get_current_context(): return context
def get_locale():
    context.babel_locale = context.babel_locale or selector()
    return context.babel_locale
def languages(): return ["de", "en"]
"""


def test_a_call_does_not_fix_the_locale_before_the_user_is_known(run):
    babel = run(BABEL, "flask_babel", "/venv/site-packages/flask_babel.py")
    program = run(returning("languages()"), languages=babel.languages)
    babel.selector = lambda: "en"
    program.answer()
    babel.selector = lambda: "de"
    assert babel.get_locale() == "de"
    # A locale that the program has asked for stays.
    babel.selector = lambda: "en"
    program.answer()
    assert babel.get_locale() == "de"


def test_the_selector_of_the_locale_may_call_a_memoized_function(run):
    babel = run(BABEL, "flask_babel", "/venv/site-packages/flask_babel.py")
    program, calls = run(returning("languages()"), languages=babel.languages), []
    babel.selector = lambda: calls.append(1) or program.answer()[0]
    assert (babel.get_locale(), len(calls)) == ("de", 2)


def test_a_lazy_text_of_flask_babel_counts_without_being_translated(run):
    source = """
        class LazyString:
            def __init__(self, *args): self._args, self._kwargs = args, {}
            def __eq__(self, other): return repr(self) == other
            def __repr__(self): translated.append(self); return "Ja"
        """
    file = "/venv/site-packages/flask_babel/speaklater.py"
    lazy = run(source, "flask_babel.speaklater", file, translated=[])
    for text in "ab":
        program = run(returning("[*TEXTS][0]._args[0]"), TEXTS=[lazy.LazyString(text)])
        assert program.answer() == text
    assert not lazy.translated


def test_django_may_have_no_zone(run):
    """Django raises if it is asked for the zone with TIME_ZONE = None."""
    run("settings = argparse.Namespace(configured=True)", "django.conf")
    run("def get_current_timezone_name(): raise TypeError", "django.utils.timezone")
    django = run("def show(): return 1", "django", "/venv/site-packages/django/__init__.py")
    assert run(returning("show()"), show=django.show).answer() == 1


@pytest.mark.parametrize(
    ("path", "source"),
    [
        ("render", "from flask import render\ndef helper(): return render()"),
        ("render", "def helper(): from flask import render; return render()"),
        ("flask.render", "import flask\ndef helper(): return flask.render()"),
    ],
)
def test_a_template_of_flask_is_refused_because_it_can_read_the_session(run, flask, path, source):
    file = "/venv/site-packages/flask/templating.py"
    flask.render = run("def render(): return 'page'", "flask.templating", file).render
    source = returning("helper()", source)
    with pytest.raises(marram.InvalidType, match=rf"template .* ignore=\('{path}',\)"):
        run(source).answer()
    assert run(source.replace("memoize()", f"memoize(ignore=('{path}',))")).answer() == "page"


def test_a_statement_of_sqlalchemy_counts_by_its_text(run):
    source = "class TextClause:\n def __init__(self, text): self.text, self._bindparams = text, {}"
    sql = run(source, "sqlalchemy.sql.elements", "/venv/site-packages/sqlalchemy/elements.py")
    for text in "ab":
        assert run(returning("QUERY.text"), QUERY=sql.TextClause(text)).answer() == text


ORDERING = (
    "lock = threading.Lock()\n"
    "@dataclasses.dataclass\nclass Order: count: int\n"
    "def order() -> Order: return Order(1)\n"
    "memoized = shared.memoize($)(order)"
)


@pytest.mark.parametrize("options", ["", "value=Order"])
def test_a_scripts_function_is_pickled_without_the_scripts_other_globals(run, tmp_path, options):
    """joblib and Dask pickle such a function by value, so they pickle its closure."""
    with marram.open(tmp_path, shared=True) as shared:
        script = run(ORDERING.replace("$", options), shared=shared)
        results = inspect.getclosurevars(script.memoized).nonlocals["results"]
        copy = pickle.loads(pickle.dumps(results))
        copy._db.close()
    assert copy.values.decode(b'{"count":2}') == script.Order(2)


@pytest.mark.parametrize(
    ("top", "body"),
    [
        ("import shop.taxes", "return shop.taxes.rate()"),
        ("from shop import taxes", "return taxes.RATE"),
        ("from shop.taxes import rate", "return rate()"),
        ("from shop import taxes", "return getattr(taxes, 'RA' + 'TE')"),
        ("from shop import taxes", "module = taxes; return module.rate()"),
        ("", "from shop.taxes import rate; return rate()"),
        ("", "from shop import taxes; return taxes.rate()"),
        ("", "import shop.taxes; return shop.taxes.RATE"),
        ("__package__ = 'shop'", "from .taxes import RATE; return RATE"),
    ],
)
def test_the_programs_other_modules_count(db, run, tmp_path, monkeypatch, top, body):
    def answer(folder, rate):
        package = tmp_path / folder / "shop"
        package.mkdir(parents=True)
        (package / "__init__.py").touch()
        (package / "taxes.py").write_text(f"RATE = {rate}\ndef rate(): return RATE")
        monkeypatch.syspath_prepend(package.parent)
        invalidate_caches()
        try:
            return run(f"{top}\n@db.memoize()\ndef answer(): {body}").answer()
        finally:
            del sys.modules["shop"], sys.modules["shop.taxes"]

    assert [answer("first", 1), answer("second", 2), answer("third", 1)] == [1, 2, 1]
    assert len(db) == 2


@pytest.mark.parametrize("failure", ["ImportError", "SystemExit"])
def test_a_module_that_cannot_be_imported_yet_counts_later(run, tmp_path, monkeypatch, failure):
    def answer(folder, rate):
        (tmp_path / folder).mkdir()
        source = f"import program\nif not program.is_ready: raise {failure}\nRATE = {rate}"
        (tmp_path / folder / "taxes.py").write_text(source)
        monkeypatch.syspath_prepend(tmp_path / folder)
        program = run(
            """
            @db.memoize()
            def rate(is_taxed):
                if is_taxed:
                    from taxes import RATE
                    return RATE
            is_ready = False
            rate(False)
            is_ready = True
            """
        )
        try:
            return program.rate(True)
        finally:
            del sys.modules["taxes"]

    assert [answer("first", 1), answer("second", 2)] == [1, 2]


def test_no_proxy_or_property_is_evaluated(run):
    library = run(
        """
        uses = []
        class Proxy:
            __class__ = property(lambda self: uses.append("class"))
            def __getattr__(self, name): uses.append(name); raise AttributeError(name)
            def __call__(self): pass
        class classproperty:
            def __get__(self, instance, owner): uses.append("property")
        """,
        "library",
        "/venv/site-packages/library.py",
    )
    source = "user = library.Proxy()\nclass Shop: name = library.classproperty()\nshop = Shop()"
    run(returning("user, user.name, shop.name, Shop.name", source), library=library).answer.key()
    assert library.uses == []


def test_a_librarys_module_is_neither_imported_nor_tracked(run):
    library = run("def rate(): return 1", "library", "/venv/site-packages/library.py")
    program = run(
        """
        @db.memoize()
        def answer(is_rare):
            if is_rare:
                import this, is_not_installed
            return library.rate()
        """,
        library=library,
    )
    key = program.answer.key(False)
    cell(library, "def rate(): return 2")
    assert program.answer.key(False) == key
    assert "this" not in sys.modules


def test_a_library_that_is_installed_beside_the_program_is_not_tracked(run, tmp_path):
    (tmp_path / "some_library-1.0.dist-info").mkdir()
    (tmp_path / "some_library-1.0.dist-info" / "RECORD").write_text("library/__init__.py,,\n")

    def key(name, rate):
        module = run(f"RATE = {rate}", name, str(tmp_path / name / "__init__.py"))
        return run(returning("module.RATE"), module=module).answer.key()

    assert key("library", 1) == key("library", 2)
    assert key("own", 1) != key("own", 2)
    source = """
        def retry(function, policy=threading.Thread()):
            return functools.wraps(function)(lambda: policy and function())
        """
    library = run(source, "library", str(tmp_path / "library" / "__init__.py"))
    assert run("@db.memoize()\n@retry\ndef answer(): return 1", retry=library.retry).answer() == 1


def test_a_program_has_the_same_keys_if_it_is_installed_imported_or_run(run):
    source = """
        class Kind(enum.Enum): FULL = $
        @dataclasses.dataclass
        class Price: kind: Kind
        DEFAULT = Price(Kind.FULL)
        @db.memoize()
        def helper(): return logging.getLogger(__name__) and 1
        @db.memoize(name="answer")
        def answer() -> Price: return helper() and DEFAULT
        """
    places = [
        ("shop", "/srv/shop.py"),
        ("shop", "/venv/site-packages/shop.py"),
        ("sched", "/srv/sched.py"),
        ("__main__", "shop.py"),
        ("__mp_main__", "shop.py"),
    ]
    keys = [{run(source.replace("$", n), *each).answer.key() for each in places} for n in "12"]
    assert [*map(len, keys)] == [1, 1]
    assert keys[0] != keys[1]


# In each of these programs, helper() uses something that differs between processes, or between
# calls, and that does not affect the result.
HEALTHY = {
    "a logger": "log = logging.getLogger(str(time.time()))\ndef helper(): log.info('called')",
    "a lock": "lock = threading.Lock()\ndef helper():\n with lock: pass",
    "the own store": "def helper(): db.get(b'key')",
    "a library's client": "client = threading.Thread()\ndef helper(): client.is_alive()",
    "a library's object without a lock": """
        import optparse
        options = optparse.Option("--at", default=time.time())
        def helper(): options.takes_value()
        """,
    "a thread's data": "local = threading.local()\ndef helper(): local.n = vars(local).get('n')",
    "a counter": "calls = 0\ndef helper():\n global calls; calls += 1",
    "counters in a dict": "n = {'a': 0, 'at': time.time()}\ndef helper(): n['a'] += 1",
    "a Counter": "n = collections.Counter()\ndef helper(name='a'): n[name] += 1; len(n)",
    "a list of calls": "calls = []\ndef helper(): calls.append(time.time()); len(calls)",
    "groups": "seen = collections.defaultdict(list)\ndef helper(k=0): seen[k].append(time.time())",
    "a cache in a default": "def helper(seen={}): seen[time.time()] = 1",
    "a counter on a function": "def helper(): helper.n += 1; helper.n\nhelper.n = 0",
    "a printed start time": "START = time.time()\ndef helper(): print(f'{time.time() - START} s')",
    "a logged start time": "START = time.time()\ndef helper(): logging.debug('since %s', START)",
    "options that are not read": """
        args = argparse.Namespace(rate=1, at=time.time())
        OPTIONS = {"rate": 1, "at": time.time()}
        def helper(): args.rate, OPTIONS["rate"], OPTIONS.get("rate", 0)
        """,
    "a lazily assigned global": """
        _model = None
        class Model:
            def __init__(self): self.at = time.time()
        def load():
            global _model
            _model = _model or Model()
        def helper(): load(); _model.at
        """,
    "an own client": """
        class Client:
            opened = 0
            def __init__(self):
                self.at, self.calls, self.cache, self.socket = time.time(), 0, {}, None
            @functools.cached_property
            def session(self): return time.time()
            def connect(self): self.socket = self.socket or time.time(); Client.opened += 1
            def get(self, url):
                self.connect()
                self.calls += 1
                self.cache[url] = self.session, self.calls
                return self.cache[url]
        client = Client()
        def helper(): client.get(time.time())
        """,
    "what only other callers count": """
        class Service:
            def __init__(self): self.requests, self.times, self.rate = 0, [], 1
            def record(self): self.requests += 1; self.times.append(time.time())
            def report(self): return self.requests, self.times
            def price(self): return self.rate
        service = Service()
        for _ in range(uses + 1): service.record()
        def helper(): service.price()
        """,
    "globals that only other callers change": """
        requests, CACHE = 0, {}
        class Service:
            def other(self):
                global requests
                requests += 1; CACHE[time.time()] = requests, len(CACHE)
            def price(self): return 1
        for _ in range(uses + 1): Service().other()
        def helper(): Service().price()
        """,
    "a global that a method's method changes": """
        TIMES = [time.time()]
        class Service:
            def note(self): TIMES.append(time.time())
            def price(self): self.note(); return len(TIMES)
        service = Service()
        def helper(): service.price()
        """,
    "a client that a constructor connects": """
        class Client:
            socket = None
            def connect(self): self.socket = self.socket or time.time()
            def send(self): return self.socket
        client = Client()
        class Request:
            def __init__(self): client.connect()
        def helper(): Request(); client.send()
        """,
    "a method under another name": """
        class Client:
            def get(self): self.at = time.time(); return self.at
        helper = Client().get
        """,
    "caches that are no dicts": """
        class Cache:
            def __init__(self): self.values = {}
            def __setitem__(self, key, value): self.values[key] = value
            def __len__(self): return len(self.values)
            def put(self, key): self[key] = 1
        one, two, three = Cache(), Cache(), collections.UserDict()
        def helper():
            one[time.time()] = three[time.time()] = 1
            two.put(time.time()), len(one), len(three)
        """,
    "a decorator's state": """
        def limited(function):
            last, times = time.time(), []
            def wrapper():
                nonlocal last
                times.append(last := last + len(times))
                return function()
            return wrapper
        @limited
        def helper(): pass
        """,
}
CALLING = """
@db.memoize()
def answer(number):
    computed.append(number)
    helper()
    return number
"""


@pytest.mark.parametrize("source", HEALTHY.values(), ids=HEALTHY)
def test_state_and_tools_keep_no_call_or_process_from_sharing_results(run, source):
    computed = []
    for uses in range(3):
        program = run(dedent(source) + CALLING, computed=computed, uses=uses)
        for _ in range(uses):
            program.helper()
        assert [program.answer(number) for number in (1, 2, 1, 2)] == [1, 2, 1, 2]
    assert computed == [1, 2]


def test_data_that_is_changed_through_another_name_is_state(run):
    source = "COUNTS = {'n': 0}\ndef count(into): into['n'] += 1\ndef helper(): count(COUNTS)"
    computed = []
    for _ in range(2):
        program = run(source + CALLING, computed=computed)
        assert [program.answer(number) for number in (1, 2, 1, 2)] == [1, 2, 1, 2]
    assert computed == [1, 2]


def test_data_that_only_some_computations_change_is_state(run):
    program = run(
        """
        ODD = {"n": 0}
        def count(into): into["n"] += 1
        @db.memoize()
        def answer(number): return count(ODD) if number % 2 else None
        """
    )
    for number in (1, 3, 5, 2, 7, 4) * 2:
        program.answer(number)
    assert program.ODD == {"n": 4}


def test_ignore_leaves_a_global_out_also_for_the_callers(run, caplog):
    source = """
        START, OPTIONS = time.time(), {"rate": $, "at": time.time()}
        @db.memoize(ignore=("START", "OPTIONS.at"))
        def helper(): return START and dict(OPTIONS)["rate"]
        @db.memoize()
        def answer(): return helper()
        """
    caplog.set_level("DEBUG", "marram.memo")
    first, again, edited = (run(source.replace("$", each)) for each in "112")
    assert first.helper.key() == again.helper.key() != edited.helper.key()
    assert first.answer.key() == again.answer.key() != edited.answer.key()
    assert caplog.messages[-1].endswith(": OPTIONS, helper")
    with pytest.raises(marram.InvalidArgument, match="or global STRAT to ignore"):
        run(source.replace("$", "1").replace('"START"', '"STRAT"'))


def test_a_helpers_version_invalidates_its_callers(run):
    source = returning("helper()", "@db.memoize(version=$, track_code=False)\ndef helper(): pass")
    assert len({run(source.replace("$", each)).answer.key() for each in "121"}) == 2


def test_threads_get_the_result_of_the_present_value_while_it_is_assigned(run):
    program = run(returning("RATE", "RATE = 0"))
    stop = threading.Event()

    def call():
        while not stop.is_set():
            program.answer()

    thread = threading.Thread(target=call)
    thread.start()
    try:
        for program.RATE in range(50):
            assert program.answer() == program.RATE
    finally:
        stop.set()
        thread.join()
    for program.RATE in range(50):
        assert program.answer() == program.RATE


SCRIPT = """
import dataclasses, enum, multiprocessing, sys, textwrap, marram, taxes

class Kind(enum.Flag):
    FULL, LOW, NONE = 1, 2, 4

@dataclasses.dataclass(frozen=True)
class Rule:
    name: str

WORDS, STEPS = {"a", "b", "c", ("d", 1)}, {taxes.rate, Rule, Rule("a"), Rule("b"), *Kind}

WRAPPER = textwrap.TextWrapper(placeholder=WORDS)

def answer(rule):
    WRAPPER.fill("")
    return rule.name in {"e", "f", "g"}, len(WORDS), len(STEPS), taxes.rate(), Kind.FULL | Kind.LOW

def key(directory):
    with marram.open(directory, durability="none") as db:
        return db.memoize(name="answer")(answer).key(Rule("a"))

if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.apply(key, sys.argv[1:]) == key(sys.argv[1])
    print(key(sys.argv[1]))
"""


@pytest.mark.slow
def test_processes_share_keys_across_folders_hash_seeds_and_tracers(tmp_path):
    tracing = "import runpy, sys; sys.settrace(lambda *_: sys.gettrace()); del sys.argv[0]; "
    tracing += "runpy.run_path('job.py', run_name='__main__')"
    keys = set()
    for seed, runner in enumerate(([], ["-m", "coverage", "run"], ["-c", tracing])):
        (folder := tmp_path / str(seed)).mkdir()
        (folder / "job.py").write_text("# A comment.\n" * seed + SCRIPT)
        (folder / "taxes.py").write_text("\n" * seed + "def rate(): return 19")
        command = [sys.executable, *runner, "job.py", "data"]
        environment = os.environ | {"PYTHONHASHSEED": str(seed)}
        keys.add(subprocess.check_output(command, cwd=folder, env=environment))
    assert len(keys) == 1
