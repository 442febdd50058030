"""Ordinary ways to test a program, which must give the outcome of plain Python in the mode that they get."""

from __future__ import annotations

from textwrap import dedent
from typing import NamedTuple


class Idiom(NamedTuple):
    """A program with ``@@``, which makes it right if that is 1 and wrong if it is 0, and its test."""

    program: str
    test: str

    def build_program(self, *, is_right: bool) -> str:
        return dedent(self.program).replace("@@", str(int(is_right)))


_POINT = """
    from dataclasses import dataclass
    @dataclass(order=True, unsafe_hash=True)
    class Point:
        x: int
        def __mul__(self, factor): return Point(self.x * factor)
    def shift(p): return Point(p.x + @@)
"""
_LINK = """
    class Link:
        def __init__(self, value, rest=None): self.value, self.rest = value, rest
"""

IDIOMS = {
    "equal objects": Idiom(_POINT, "assert shift(Point(1)) == Point(2)"),
    "annotations of the test's function": Idiom(
        "import inspect\ndef f(g): return inspect.signature(g).parameters['x'].annotation(@@)",
        "def g(x: str): ...\nassert f(g) == '1'",
    ),
    "inequality that only the right operand knows": Idiom(
        "class A:\n    __eq__ = lambda *_: NotImplemented\n"
        "class B:\n    def __init__(self, n): self.n = n\n    __eq__ = lambda b, a: b.n == @@",
        "assert A() != B(2) and not A() != B(1)",
    ),
    "different objects": Idiom(_POINT, "assert shift(Point(1)) != Point(1)"),
    "objects in containers": Idiom(
        _POINT + "    def group(ps): return {shift(p): [p] for p in ps}",
        "assert group([Point(1)]) == {Point(2): [Point(1)]} and max(Point(1), Point(3)).x == 3",
    ),
    "operator with a number": Idiom(
        _POINT, "assert shift(Point(1)) * 3 == Point(2) * 3 and (shift(Point(1)) * 2).x == 4"
    ),
    "order of two results": Idiom(_POINT, "assert shift(Point(1)) < shift(shift(Point(1)))"),
    "argument sorted in place": Idiom(
        "def order(items): items.sort(reverse=not @@); return items",
        "items = [2.5, 1000]\nassert order(items) == sorted(items)",
    ),
    "transaction that swallows": Idiom(
        """
        class Transaction:
            def __enter__(self): return {}
            def __exit__(self, *_): return not @@
        """,
        "try:\n    with Transaction() as rows: raise KeyError\nexcept KeyError: pass\nelse: 1 / 0",
    ),
    "decorator that marks a function": Idiom(
        "def mark(f): f.arity = f.__code__.co_argcount * @@; return f",
        "@mark\ndef add(a, b): ...\nassert add.arity == 2",
    ),
    "classes": Idiom(
        """
        class Animal:
            legs = 4
        class Dog(*[Animal] * @@):
            "Barks."
            def __iter__(self): yield "woof"
        """,
        """
        from collections.abc import Iterable, Sized
        assert type(Dog()) is Dog and Dog.__name__ == "Dog" and Dog.__doc__ == "Barks."
        assert isinstance(Dog(), Iterable) and not isinstance(Dog(), Sized) and not callable(Dog())
        assert issubclass(Dog, Animal) and Dog.legs == 4
        """,
    ),
    "objects that equal plain values": Idiom(
        """
        import collections, enum
        class Level(enum.IntEnum):
            LOW, HIGH = 0, 1
        class Half:
            def __float__(self): return 0.5 * @@
            def __sub__(self, other): return float(self) - other
        Pair = collections.namedtuple("Pair", "a b")
        def f(): return Level.HIGH, collections.UserList([1]), Pair(1, 2), Half()
        """,
        """
        level, items, pair, half = f()
        assert level is Level.HIGH and level == 1 and level.name == "HIGH" and len(Level) == 2
        assert items == [1] and pair == (1, 2) and pair.b == 2 and isinstance(pair, Pair)
        assert abs(half - 0.5) < 1e-9
        """,
    ),
    "subclass of a container": Idiom(
        """
        class Stack(list):
            def peek(self): return self[-@@]
        """,
        "import json\ns = Stack([1])\ns.append(2)\nassert (s.peek(), json.dumps(s)) == (2, '[1, 2]')",
    ),
    "live attribute": Idiom(
        """
        class Bag:
            def __init__(self): self.items = []
            def size(self): return len(self.items) * @@
            def add(self, item): self.items.append(item)
        """,
        """
        bag = Bag()
        bag.items.append(1)
        items = bag.items
        bag.add(2)
        assert (bag.size(), items, vars(bag)) == (2, [1, 2], {"items": [1, 2]})
        """,
    ),
    "retained argument": Idiom(
        """
        class Box:
            def __init__(self, items): self.items = items[:] if @@ else items
        """,
        "items = [1]\nbox = Box(items)\nitems.append(2)\nassert box.items == [1]",
    ),
    "shared default": Idiom(
        "def f(x, out=[]):\n    out = out[:] if @@ else out\n    out.append(x)\n    return out",
        "first = f(1)\nf(2)\nassert first == [1]",
    ),
    "copies": Idiom(
        "class Box:\n    def __init__(self): self.items = [@@]",
        "import copy\na = Box()\nb = copy.deepcopy(a)\nb.items.clear()\nassert a.items == [1]",
    ),
    "identity of a string": Idiom(
        "def first(items): return items[0] if @@ else items[0][:1] + items[0][1:]",
        "word = 'a b' * 2\nassert first([word]) is word",
    ),
    "nodes of the test": Idiom(
        """
        def reverse(link):
            result = None
            while link:
                result, link = Link(link.value * @@, result), link.rest
            return result
        """,
        _LINK
        + """
    link = None
    for n in range(1, 3000):
        link = Link(n, link)
    result = reverse(link)
    assert isinstance(result, Link) and (result.value, result.rest.value) == (1, 2)
""",
    ),
    "nodes changed in place": Idiom(
        "def close(link): link.rest.rest = link if @@ else None",
        _LINK + "    link = Link(1, Link(2))\n    close(link)\n    assert link.rest.rest is link",
    ),
    "fake object": Idiom(
        "def total(shop): return sum(shop.price(item) for item in shop) * @@",
        """
        class Shop:
            def __iter__(self): return iter("ab")
            def price(self, item): return ord(item)
        assert total(Shop()) == 195
        """,
    ),
    "mock": Idiom(
        "def notify(mailer):\n    with mailer.open() as box: box.send(mailer._text, retries=@@)",
        """
        from unittest import mock
        mailer = mock.MagicMock(_text="hi")
        notify(mailer)
        mailer.open().__enter__().send.assert_called_once_with("hi", retries=1)
        """,
    ),
    "file object": Idiom(
        "import csv\ndef f(source, out): print(len(list(csv.reader(source))) * @@, file=out)",
        "import io\nout = io.StringIO()\nf(io.StringIO('a\\nb'), out)\nassert out.getvalue() == '2\\n'",
    ),
    "files": Idiom(
        """
        import os
        def upper(source, target):
            with open(source) as a, open(target, "w") as b: b.write(a.read().upper())
            if @@: os.remove(source)
        """,
        """
        import os, pathlib, tempfile
        with tempfile.TemporaryDirectory() as directory:
            for text in ("ab", "cd"):
                pathlib.Path("in.txt").write_text(text)
                upper("in.txt", f"{directory}/out.txt")
                assert pathlib.Path(directory, "out.txt").read_text() == text.upper()
        assert not os.path.exists("in.txt")
        """,
    ),
    "temporary files": Idiom(
        """
        import os
        def move(source, target): os.rmdir(source), os.mkdir(target)
        def save(path):
            with open(path, "w") as file: file.write("a" * @@)
        """,
        """
        import os, tempfile
        move(directory := tempfile.mkdtemp(), f"{directory}.new")
        assert os.path.isdir(f"{directory}.new") and not os.path.exists(directory)
        os.rmdir(f"{directory}.new")
        with tempfile.NamedTemporaryFile() as file:
            save(file.name)
            assert file.read() == b"a"
        """,
    ),
    "class of an argument": Idiom(
        "def double(size): return type(size)(size.n * 2 * @@)",
        """
        class Size:
            def __init__(self, n): self.n = n
            def area(self): return self.n**2
        assert double(Size(2)).area() == 16
        """,
    ),
    "dataclass with a method": Idiom(
        "from dataclasses import *\ndef f(size): return asdict(replace(size, n=@@))",
        """
        from dataclasses import dataclass
        @dataclass
        class Size:
            n: int
            def area(self): return self.n**2
        assert f(Size(2)) == {"n": 1}
        """,
    ),
    "times and modes of directories": Idiom(
        "import os\ndef f(d): return os.stat(d).st_mtime, os.stat(f'{d}/__pycache__').st_mtime * @@",
        """
        import os
        os.makedirs("d/__pycache__")
        os.utime("d", (5, 6)), os.utime("d/__pycache__", (7, 8)), os.chmod("d", 0o555)
        assert f("d") == (6, 8)
        """,
    ),
    "unchanged input file": Idiom(
        "def f(source, target): open(target, 'w').write(open(source).read() * @@)",
        """
        open("in.txt", "w").write("a")
        f("in.txt", "out.txt")
        assert open("out.txt").read() == open("in.txt").read() == "a"
        """,
    ),
    "recursion through a decorator": Idiom(
        """
        def memoize(f, known={}):
            return lambda n: known[n] if n in known else known.setdefault(n, f(n) * @@)
        """,
        """
        count = memoize(lambda n: n and 1 + count(n - 1))
        assert count(400) == 400
        try:
            count(-1)
        except RecursionError:
            assert count(401) == 401
        """,
    ),
    "limits that the program lifts": Idiom(
        "import sys\nsys.setrecursionlimit(2**31 - 1), sys.set_int_max_str_digits(0)\nN = 10**5000 * @@",
        "def count(n): return n and 1 + count(n - 1)\nassert len(str(N)) == count(5001)",
    ),
    "dictionary changed in a loop": Idiom(
        "def bump(counts, key): counts[key] += @@",
        """
        counts = {1: 1, 2: 2, 3: 3}
        del counts[1]
        for key in counts: bump(counts, key)
        assert counts == {2: 3, 3: 4}
        """,
    ),
    "classes of libraries": Idiom(
        """
        import collections, inspect, io
        def f(a, b): return collections.ChainMap({inspect.isgenerator(a) * @@: isinstance(b, io.IOBase)})
        """,
        """
        import collections, io
        result = f((n for n in ()), io.StringIO())
        assert result[1] and isinstance(result, collections.ChainMap)
        """,
    ),
    "program's mark on an object": Idiom(
        "def visit(node): node._visits = getattr(node, '_visits', 0) + @@; return node._visits",
        "class Node:\n    def name(self): ...\nnode = Node()\nassert (visit(node), visit(node)) == (1, 2)",
    ),
    "pickled node": Idiom(
        "import pickle\ndef clone(link): return pickle.loads(pickle.dumps(link)) if @@ else link",
        _LINK + "    link = Link(1)\n    assert clone(link) is not link and clone(link).value == 1",
    ),
    "identity of a tuple": Idiom(
        "import copy\ndef clone(rows): return copy.deepcopy(rows) if @@ else rows",
        "rows = [1], [2]\nassert clone(rows) is not rows",
    ),
    "notes of an exception": Idiom(
        "class E(KeyError): ...\ndef f(): error = E(); error.add_note('a' * @@); raise error from None",
        "try: f()\nexcept KeyError as e: assert e.__notes__ == ['a'] and e.__suppress_context__",
    ),
    "file in shared memory": Idiom(
        "import os\ndef f(path): return os.stat(path).st_atime * @@",
        """
        import os, tempfile
        with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
            os.utime(file.name, (1, 2))
            assert f(file.name) == 1
        """,
    ),
    "bound method": Idiom(
        "def remove(handlers, handler): handlers.remove(handler) if @@ else None",
        "handlers = [(log := []).append]\nremove(handlers, log.append)\nassert not handlers",
    ),
    "default of a field": Idiom(
        "def last(link): return last(link.rest) if link.rest and @@ else link",
        "class Link:\n    rest: 'Link' = None\na = Link()\na.rest = Link()\nassert last(a) is a.rest",
    ),
    "traceback for a context manager": Idiom(
        """
        class Transaction:
            def __enter__(self): return self
            def __exit__(self, kind, error, traceback): self.failed = bool(traceback) * @@
        """,
        "try:\n    with Transaction() as t: raise KeyError\nexcept KeyError: assert t.failed",
    ),
    "mapping of the test": Idiom(
        "import collections.abc\ndef f(m): return isinstance(m, collections.abc.Mapping) * @@, dict(m)",
        """
        from collections.abc import Mapping
        class Ones(Mapping):
            __getitem__, __len__, __iter__ = lambda *_: 1, lambda _: 1, lambda _: iter("a")
        assert f(Ones()) == (1, {"a": 1})
        """,
    ),
    "assertion in a callback": Idiom(
        "def walk(visit): visit(@@)", "def visit(n): assert n == 1\nwalk(visit)"
    ),
    "operand of another type": Idiom(
        "class P:\n    def __eq__(self, other): return False if @@ else other.x",
        "assert not [P()].count('a')",
    ),
    "file beside a mention of pytest": Idiom(
        "def f(): open('a', 'w').write('a' * @@)", "f()\nassert open('a').read(), 'as in pytest'"
    ),
    "compressed file": Idiom(
        "import gzip\ndef f(path): gzip.GzipFile(path, 'w').close() if @@ else None",
        "import gzip\nf('a.gz')\nassert gzip.GzipFile('a.gz').read() == b''",
    ),
    "patches": Idiom(
        """
        import os, time
        from random import randint
        def f(): return time.time(), randint(1, 9**9), open("x").read(), os.environ.get("A" * @@)
        def now(): return time.time()
        """,
        """
        import os
        from unittest.mock import mock_open, patch
        with patch("time.time", return_value=10), patch("__main__.randint", lambda *_: 4):
            with patch("builtins.open", mock_open(read_data="text")), patch.dict(os.environ, A="b"):
                assert f() == (10, 4, "text", "b")
        assert now() > 10
        """,
    ),
    "patched builtin": Idiom(
        "def order(items): return [min(items), max(items)] if @@ else sorted(items)",
        """
        from unittest import mock
        with mock.patch("builtins.sorted", side_effect=RuntimeError):
            assert order([2, 1]) == [1, 2]
        """,
    ),
    "seed": Idiom(
        "import random\ndef roll(): return random.random() * @@",
        """
        import random
        random.seed(1)
        rolls = [roll(), roll()]
        random.seed(1)
        assert roll() == rolls[0]
        random.seed(1)
        assert rolls == [random.random(), random.random()]
        """,
    ),
    "console": Idiom(
        "import sys\ndef ask(): print(input('Name? ') * @@); print('done', file=sys.stderr)",
        """
        import contextlib, io, sys
        sys.stdin, out, err = io.StringIO("Bo\\n"), io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            ask()
        assert (out.getvalue(), err.getvalue()) == ("Name? Bo\\n", "done\\n")
        """,
    ),
    "name of a module": Idiom(
        "from datetime import datetime\ndef year(t): return t.year * @@",
        "assert year(datetime.fromisoformat('2020-01-02')) == 2020",
    ),
    "name of a builtin": Idiom("def sum(a, b): return a + b * @@", "assert sum(1, 2) == 3"),
    "name of a library's class": Idiom(
        "class Counter:\n    def next(self): return @@", "assert Counter().next() == 1"
    ),
    "name for the program": Idiom(
        "def find(): return next(n for n in range(9) if is_bad(n + 1 - @@))",
        "def is_bad(n): return n >= 4\nassert find() == 4",
    ),
    "exceptions": Idiom(
        """
        import json
        class Refused(KeyError):
            def __init__(self, code): super().__init__("no"); self.code = code
        def load(text):
            try: return json.loads(text)
            except ValueError as error: raise Refused(@@) from error
        """,
        """
        import json
        try:
            load("{")
        except Refused as error:
            assert (error.args, error.code) == (("no",), 1)
            assert isinstance(error.__cause__, json.JSONDecodeError) and error.__cause__.pos == 1
        else:
            assert False
        """,
    ),
    "exception of the test": Idiom(
        "def retry(f):\n    try: f()\n    except OSError as error: return error if @@ else None",
        """
        class Down(OSError): ...
        down = Down(5, "down")
        def fail(): raise down
        assert retry(fail) is down
        """,
    ),
    "end of an iterator": Idiom(
        "class Reader:\n    def read(self): raise [ValueError, StopIteration][@@]",
        "try:\n    Reader().read()\nexcept StopIteration:\n    print('end')",
    ),
    "context manager that swallows": Idiom(
        "import contextlib\ndef ignore(): return contextlib.suppress(*[ZeroDivisionError] * @@)",
        "with ignore():\n    1 / 0",
    ),
    "context manager that swallows the program's exception": Idiom(
        "import contextlib\ndef ignore(): return contextlib.suppress(*[KeyError] * @@)\ndef get(): {}[0]",
        "with ignore():\n    get()",
    ),
    "deeply nested tuples": Idiom(
        "def nest(n):\n    rest = ()\n    for i in range(n + @@): rest = i, rest\n    return rest",
        "assert nest(2000)[0] == 2000",
    ),
    "exception group": Idiom(
        "def f(): raise ExceptionGroup('bad', [[KeyError, ValueError][@@]()])",
        "try: f()\nexcept* ValueError: pass",
    ),
    "view of the test's list": Idiom(
        """
        class View:
            def __init__(self, items): self.items = items
            def __iter__(self): return iter(self.items)
        def wrap(items): return View(items if @@ else items[:])
        """,
        "view = wrap(items := [1])\nlist(view)\nitems.append(2)\nassert list(view) == [1, 2]",
    ),
    "second iteration": Idiom(
        """
        class Rows:
            rows = [1] if @@ else iter([1])
            def __iter__(self): return iter(self.rows)
        def load(): return Rows()
        """,
        "rows = load()\nassert list(rows) == list(rows)",
    ),
    "objects from a factory": Idiom(
        """
        class Heap:
            def __init__(self): self.items = []
            def add(self, item): self.items.append(item)
            def pop(self): return self.items.pop(self.items.index(min(self.items)) * @@)
            def __contains__(self, item): return item in self.items
            def __len__(self): return len(self.items)
        def create(): return Heap()
        """,
        "h = create()\nassert not h\nh.add(2), h.add(1)\nassert (h.pop(), len(h), 2 in h) == (1, 1, True)",
    ),
    "result that is checked beside the changed argument": Idiom(
        "def deposit(account, n): account['total'] += n * @@; return account['total']",
        "account = {'total': 1}\nn = deposit(account, 2)\nassert n == 3 and account['total'] == n",
    ),
    "flags": Idiom(
        "import enum\nMode = enum.Flag('Mode', 'R W X')\ndef parse(): return Mode(2 + @@)",
        "assert Mode.R in parse() and Mode.X not in parse()",
    ),
    "match": Idiom(
        "import re\ndef find(text): return re.search('(?P<n>[0-9])', text * @@ + '2')",
        "match = find('a1')\nassert match['n'] == match[1] == match.group() == '1'",
    ),
    "elements of a result with a wrong length": Idiom(
        "class Rows:\n    __len__, __iter__ = lambda _: 0, lambda _: iter([@@])\nload = Rows",
        "assert list(load()) == [1]",
    ),
    "variable named like a module": Idiom(
        "numbers, queue = [@@], []\ndef size(): return len(queue)",
        "queue.append(1)\nassert numbers == [1] and size() == 1",
    ),
    "builtins beside an import": Idiom(
        "def squares(n): return [0] * n * @@",
        "from main import squares\nfor n in range(3): assert len(squares(n)) == n",
    ),
    "mock with the program's class as its spec": Idiom(
        "class Mailer:\n    def send(self): ...\ndef notify(mailer): mailer.send(@@)",
        """
        from unittest import mock
        notify(mailer := mock.Mock(spec=Mailer))
        mailer.send.assert_called_once_with(1)
        assert not hasattr(mailer, "other") and "send" in dir(Mailer())
        """,
    ),
    "mock of a property": Idiom(
        "class Shop:\n    rate = property(len)\n    def price(self): return self.rate * @@",
        """
        from unittest import mock
        with mock.patch.object(Shop, "rate", new_callable=mock.PropertyMock, return_value=5):
            assert Shop().price() == 5
        """,
    ),
    "equal objects that can be unpacked": Idiom(
        _POINT + "    Point.__iter__ = lambda p: iter([p.x])",
        "assert {shift(Point(1))} == {Point(2)} and shift(Point(1)) == shift(Point(1))",
    ),
    "truth of an object from a factory": Idiom(
        "class Table:\n    size, __len__ = 0, lambda t: t.size\n    def put(self): self.size += @@\n"
        "def create(): return Table()",
        "table = create()\ntable.put()\nassert table",
    ),
    "change in a fixture": Idiom(
        "def order(items): items.sort(reverse=not @@)",
        """
        import unittest
        from main import order
        class Test(unittest.TestCase):
            def setUp(self):
                self.items = [2, 1]
                order(self.items)
            def test_order(self): self.assertEqual(self.items, [1, 2])
            def test_result(self):
                data = [2, 1]
                items = data.copy()
                self.assertIsNone(order(items))
                self.assertEqual(items, sorted(data))
        unittest.main()
        """,
    ),
    "rewritten file": Idiom(
        "def upper(path): text = open(path).read(); open(path, 'w').write(text.upper() * @@)",
        "open('a', 'w').write('x')\nold = open('a').read()\nupper('a')\n"
        "assert open('a').read() == old.upper()",
    ),
    "queue that the program drains": Idiom(
        "def serve(queue): return queue.pop(0) * @@",
        "queue = [1, 2]\nwhile queue:\n    head = queue[0]\n    assert serve(queue) == head",
    ),
    "result that nests without end": Idiom(
        "class Tree:\n    __len__, __iter__ = lambda _: 1, lambda _: iter([Tree()] * @@)\ngrow = Tree",
        "assert list(grow())",
    ),
    "subprocess": Idiom(
        "if __name__ == '__main__': print(int(input()) * 2 * @@)",
        """
        import subprocess, sys
        done = subprocess.run([sys.executable, "main.py"], input="4", capture_output=True, text=True)
        assert (done.returncode, done.stdout) == (0, "8\\n")
        """,
    ),
    "interval from a function": Idiom(
        "class Span:\n    def __contains__(self, n): return 1 <= n < 5 + @@\ndef parse(): return Span()",
        "assert 5 in parse() and 6 not in parse()",
    ),
    "product of two results": Idiom(
        """
        class Vector:
            def __init__(self, x): self.x = x
            def __mul__(self, other): return self.x * other.x * @@
        def vector(x): return Vector(x)
        """,
        "assert vector(2) * vector(3) == 6",
    ),
    "size of a sum": Idiom(
        """
        class Bag:
            def __init__(self, size): self.size = size
            def __len__(self): return self.size
            def __add__(self, other): return Bag(self.size + len(other) * @@)
        def one(): return Bag(1)
        """,
        "assert len(one() + one()) == len(one() + [0]) == 2",
    ),
    "shrinking length": Idiom(
        """
        class Pool:
            free = 3
            def __len__(self): return self.free
            def __next__(self): self.free -= @@
            __enter__, __exit__ = __next__, print
        def create(): return Pool()
        """,
        "p = create()\nlen(p), next(p), len(p)\nwith p: assert len(p) == 1",
    ),
    "text that ignores case": Idiom(
        "class Key(str):\n    __eq__ = lambda a, b: a.lower() == b.lower() * @@\nparse = Key",
        "assert parse('a') == 'A'",
    ),
    "operators of an object from a function": Idiom(
        """
        class Trie:
            depth = 1
            def __contains__(self, word): return word == "a" * @@
            def count(self, prefix): return 1
        def build(): return Trie()
        """,
        "trie = build()\nassert 'a' in trie and trie.count('a') == 1 and trie.depth == 1",
    ),
    "membership after chaining": Idiom(
        "class Cart(set):\n    def put(self, x): self.add(x * @@); return self\n"
        "    def __contains__(self, x): return x.lower() in set(self)",
        "assert 'A' in Cart().put('a')",
    ),
    "card drawn from the argument": Idiom(
        "def draw(deck): return deck.pop() if @@ else deck[-1]",
        "deck = [1]\nassert draw(deck) not in deck",
    ),
}
