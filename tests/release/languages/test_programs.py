"""Real-world programs, each of a kind that other judges got wrong. All are submitted at once to one
server, so that none waits for the others.
"""

from __future__ import annotations

import base64
from typing import Any

import pytest

from tests.support.archives import make_zip
from tests.support.requirements import skip_missing_dependency
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(600)

Request = dict[str, Any]
Expected = str | dict[str, Any]
"""Standard output of a success, or fields of the task."""


def files(language: str | None, /, **extra: Any) -> Request:
    """A task of several files."""
    request: Request = {"source": {"files": extra.pop("files")}, **extra}
    return request | ({"language": language} if language else {})


def archive(language: str, entries: dict[str, str]) -> Request:
    """A task whose source is a zip."""
    packed = make_zip({name: text.encode() for name, text in entries.items()})
    return {"language": language, "source": {"zip": {"base64": base64.b64encode(packed).decode()}}}


def program(language: str, source: Any, stdin: str = "", **extra: Any) -> Request:
    """A task of one file."""
    return {"language": language, "source": source, "stdin": stdin, **extra}


JAVA = "public static void main(String[] a)"
UTIL = {
    "util.h": "int twice(int);",
    "util.c": '#include "util.h"\nint twice(int x) { return 2 * x; }',
}
USES_UTIL = '#include <stdio.h>\n#include "util.h"\nint main() { printf("%d\\n", twice(4)); }'
GO_MAIN = (
    'package main\nimport (\n"fmt"\n"example.com/app/util"\n)\n'
    "func main() { fmt.Println(util.Twice(4)) }"
)
GO_UTIL = "package util\nfunc Twice(x int) int { return 2 * x }"

LANGUAGES: dict[str, tuple[Request, Expected]] = {
    "java class of any name": (
        program("java", f"public class Greeter {{ {JAVA} {{ System.out.println(a.length); }} }}"),
        "0\n",
    ),
    "java class in a package": (
        program(
            "java", f'package a.b;\npublic class Main {{ {JAVA} {{ System.out.println("hi"); }} }}'
        ),
        "hi\n",
    ),
    "java classes in one file, the public one last": (
        program(
            "java",
            "// public class Old\ninterface Shape { int area(); }\n"
            "class Box implements Shape { public int area() { return 6; } }\n"
            f"public class Zoo {{ {JAVA} {{ System.out.println(new Box().area()); }} }}",
        ),
        "6\n",
    ),
    "java files in packages": (
        files(
            "java",
            files={
                "app/Start.java": f"package app;\nimport lib.Sum;\npublic class Start {{ {JAVA} "
                "{ System.out.println(Sum.of(1, 2)); } }",
                "lib/Sum.java": "package lib;\npublic class Sum { public static int of(int a, int b) "
                "{ return a + b; } }",
            },
        ),
        "3\n",
    ),
    "java files without a package": (
        files(
            "java",
            files={"Main.java": f"class Main {{ {JAVA} {{ new B(); }} }}", "B.java": "class B {}"},
        ),
        {"status": "success", "compile_stderr": ""},
    ),
    "java with one large array": (
        program(
            "java",
            f"class Main {{ {JAVA} {{ System.out.print(new int[47_000_000].length); }} }}",
            limits={"memory": 256 << 20},
        ),
        "47000000",
    ),
    "java with a full heap": (
        program(
            "java",
            f"class Main {{ {JAVA} {{ Object[] o = null;"
            " while (true) o = new Object[] {o, new long[9999]}; } }",
            limits={"memory": 128 << 20},
        ),
        {"verdict": "memory_limit"},
    ),
    "javascript with a full heap": (
        program(
            "javascript", "for (const a = []; ; ) a.push([a.length]);", limits={"memory": 256 << 20}
        ),
        {"verdict": "memory_limit"},
    ),
    "javascript that lists interfaces": (
        program("javascript", "console.log(...Object.keys(require('os').networkInterfaces()))"),
        "lo\n",
    ),
    "a test file with a byte order mark": (
        program("python", "print(int(input()))", stdin="\ufeff3\r\n", expected="3"),
        "3\n",
    ),
    "other input with a byte order mark": (program("bash", "wc -c", stdin="\ufeff3"), "4\n"),
    "the shell's working directory": (program("bash", "pwd"), "/box\n"),
    "java without a main": (program("java", "class A { }"), {"status": "compile_failed"}),
    "java deep recursion": (
        program(
            "java",
            "public class Main { static int d(int n) { return n == 0 ? 0 : 1 + d(n - 1); }\n"
            f"{JAVA} {{ System.out.println(d(50000)); }} }}",
        ),
        "50000\n",
    ),
    "java heap by the limit, not the machine": (
        {
            "source": {
                "files": {
                    "Main.java": f"public class Main {{ {JAVA} {{ long s = 0;\n"
                    "for (int i = 0; i < 40000; i++) { byte[] b = new byte[100000]; b[i] = 1; s += b[i]; }\n"
                    "System.out.println(s); } }"
                }
            },
            "compile": {"command": ["javac", "-d", ".", "Main.java"]},
            "execute": {
                "command": ["java", "-XX:MaxRAM=128g", "-XX:+UseSerialGC", "-cp", ".", "Main"]
            },
        },
        "40000\n",
    ),
    "javascript deep recursion": (
        program("javascript", "const d = n => n ? 1 + d(n - 1) : 0;\nconsole.log(d(50000));"),
        "50000\n",
    ),
    "c with the functions of posix": (
        program(
            "c",
            "#include <stdio.h>\n#include <stdlib.h>\n#include <string.h>\n#include <math.h>\n"
            "#include <unistd.h>\nint main() { char *l = 0, *save; size_t n = 0; getline(&l, &n, stdin);\n"
            'printf("%s %.3f\\n", strtok_r(strdup(l), " \\n", &save), M_PI); usleep(10); return 0; }',
            "word two\n",
        ),
        "word 3.142\n",
    ),
    "c with typeof": (
        program(
            "c",
            "#include <stdio.h>\n"
            "#define max(a, b) ({ typeof(a) _a = (a); typeof(b) _b = (b); _a > _b ? _a : _b; })\n"
            'int main() { printf("%d\\n", max(2, 3)); }',
        ),
        "3\n",
    ),
    "c of several files": (files("c", files={"main.c": USES_UTIL, **UTIL}), "8\n"),
    "c that includes a .c file": (
        files("c", files={**UTIL, "main.c": USES_UTIL.replace("util.h", "util.c")}),
        "8\n",
    ),
    "c++ of several files, none of them main.cpp": (
        files(
            "c++",
            files={
                "prog.cc": '#include <cstdio>\n#include "lib/f.hpp"\nint main() { printf("%d\\n", f()); }',
                "lib/f.hpp": "int f();",
                "lib/f.cpp": "int f() { return 5; }",
            },
        ),
        "5\n",
    ),
    "c++ with gcd of __int128": (
        program(
            "cpp",
            "#include <bits/stdc++.h>\nusing namespace std;\n"
            "int main() { __int128 a = 12, b = 18; cout << (long long) gcd(a, b) << endl; }",
        ),
        "6\n",
    ),
    "go module": (
        files(
            "golang",
            files={
                "go.mod": "module example.com/app\n\ngo 1.19\n",
                "main.go": GO_MAIN,
                "util/util.go": GO_UTIL,
            },
        ),
        "8\n",
    ),
    "go of several files": (
        files(
            "go",
            files={
                "main.go": 'package main\nimport "fmt"\nfunc main() { fmt.Println(twice(4)) }',
                "util.go": "package main\nfunc twice(x int) int { return 2 * x }",
            },
        ),
        "8\n",
    ),
    "rust of the present edition": (
        program(
            "rust",
            "use std::collections::HashMap;\nasync fn f() -> i32 { 4 }\nfn main() {\n"
            'let m = HashMap::from([("a", 1)]);\nlet Some(x) = m.get("a") else { return };\n'
            'println!("{x}");\nlet _ = f();\n}',
        ),
        "1\n",
    ),
    "typescript with modules of node": (
        program(
            "ts",
            "import * as fs from 'fs';\nconst name: string = fs.readFileSync(0, 'utf8').trim();\n"
            "console.log(`hi ${name}`);",
            "you",
        ),
        "hi you\n",
    ),
    "typescript with a wrong type": (
        program("typescript", 'const n: number = "text";'),
        {"status": "compile_failed"},
    ),
    "typescript with what the runtime has": (
        program(
            "typescript",
            "declare const process: any;\n"
            "let lines: import('node:readline').Interface, timer: NodeJS.Timeout, data: Buffer;\n"
            "function logged(...all: any[]) {}\nclass A { @logged f() {} }\n"
            "console.log([3, 1].at([2].findLastIndex(n => n > 2)));",
        ),
        "1\n",
    ),
    "rust as a project of cargo": (
        files(
            "rust",
            files={
                "Cargo.toml": '[package]\nname = "app"\nversion = "0.1.0"\n',
                "src/main.rs": 'mod util;\nfn main() { println!("{}", util::twice(4)); }',
                "src/util.rs": "pub fn twice(x: i32) -> i32 { 2 * x }",
            },
        ),
        "8\n",
    ),
    "c with openmp": (
        program(
            "c",
            "#include <omp.h>\n#include <stdio.h>\nint main() { int n = 0;\n"
            "#pragma omp parallel num_threads(3) reduction(+:n)\n"
            'n += omp_get_num_threads();\nprintf("%d\\n", n); }',
        ),
        "9\n",
    ),
    "c++ that reads a file where there is no judge": (
        program(
            "c++",
            "#include <bits/stdc++.h>\nint main() {\n#ifndef ONLINE_JUDGE\n"
            'freopen("input.txt", "r", stdin); freopen("output.txt", "w", stdout);\n#endif\n'
            "int a, b; std::cin >> a >> b; std::cout << a + b << std::endl; }",
            "2 3",
        ),
        "5\n",
    ),
    "java on a machine with 64 processors": (
        {
            "source": {
                "files": {
                    "Main.java": f"import java.util.stream.*;\npublic class Main {{ {JAVA} {{ System.out"
                    ".println(LongStream.range(0, 3000000).parallel().map(x -> x % 7).sum()); } }"
                }
            },
            "compile": {"command": ["javac", "Main.java"]},
            "execute": {"command": ["java", "-XX:ActiveProcessorCount=64", "-cp", ".", "Main"]},
        },
        "8999994\n",
    ),
    "php that fails tells it once": (
        program("php", "<?php trigger_error('no', E_USER_ERROR);"),
        {"status": "run_failed", "stderr": "Fatal error: no in /sandbox/box/main.php on line 1\n"},
    ),
    "a program that clears the screen": (
        program("python", "import os, sys\nsys.exit(os.system('clear 2>&1 | grep TERM') == 0)"),
        "",
    ),
    "java with main in an inner class": (
        program("java", f"class A {{ static class B {{ {JAVA} {{ System.out.print(1); }} }} }}"),
        "1",
    ),
    "c of several files with options": (
        files(
            "c",
            files={"main.c": USES_UTIL.replace("4", "N"), **UTIL},
            compile={"args": ["-DN=4"]},
        ),
        "8\n",
    ),
    # The sanitizer itself crashes at random on some kernels.
    "the sanitizer looks for no leaks": (program("bash", "echo $ASAN_OPTIONS"), "detect_leaks=0\n"),
    "c# with pointers": (
        program("c#", "class A { unsafe static int Main() { int x = 0; return *&x; } }"),
        "",
    ),
    "python that raises its stack": (
        program("python", "from resource import *\nsetrlimit(RLIMIT_STACK, (1 << 29, -1))"),
        "",
    ),
    "bash that raises its stack": (program("bash", "ulimit -s unlimited"), ""),
    "bash that asks for the system": (program("bash", "test -s /etc/os-release"), ""),
    "php that opens its input by name": (
        program("php", "<?php readfile('/dev/stdin');", "in"),
        "in",
    ),
    "php with a wrong assertion": (
        program("php", "<?php assert(1 == 2);"),
        {"status": "run_failed"},
    ),
    "ruby deep recursion": (
        program("ruby", "def d(n)\n n == 0 ? 0 : 1 + d(n - 1)\nend\np d(100000)"),
        "100000\n",
    ),
    "ruby that is live": (program("ruby", "puts 1; exit!(0)", execute={"live": True}), "1\n"),
    "ruby at its time limit": (
        program("ruby", "puts 1; sleep", limits={"wall": 1}),
        {"verdict": "time_limit", "stdout": "1\n"},
    ),
    "perl at its time limit": (
        program("perl", "print 1; sleep", limits={"wall": 1}),
        {"verdict": "time_limit", "stdout": "1"},
    ),
    "rust of the edition that cargo names": (
        files(
            "rust",
            files={"Cargo.toml": 'edition = "2015"', "main.rs": "fn main() { let async = 1; }"},
        ),
        "",
    ),
    "the user has a name": (
        program("python3", "import getpass\nprint(getpass.getuser())"),
        "box\n",
    ),
}

_BOM = "\ufeff"
CRLF_SOURCES: dict[str, str] = {
    "bash": "x=3\r\nif [ $x -gt 2 ]; then\r\n  echo 42\r\nfi\r\n",
    "c": '#include <stdio.h>\r\nint main() { puts("4\\\r\n2"); }\r\n',
    "csharp": "class A {\r\n  static void Main() { System.Console.WriteLine(42); }\r\n}\r\n",
    "go": 'package main\r\nimport "fmt"\r\nfunc main() { fmt.Println(42) }\r\n',
    "java": f"class Main {{\r\n  {JAVA} {{ System.out.println(42); }}\r\n}}\r\n",
    "javascript": "console.log(\r\n  42)\r\n",
    "lua": "print(\r\n  42)\r\n",
    "perl": "print <<END;\r\n42\r\nEND\r\n",
    "php": "<?php\r\necho 42, PHP_EOL;\r\n",
    "python": "if True:\r\n    print(42)\r\n",
    "r": "x <- 42\r\ncat(x)\r\ncat('\\n')\r\n",
    "ruby": "puts <<~END\r\n  42\r\nEND\r\n",
    "sql": "select 42;\r\n",
    "typescript": "console.log(\r\n  42)\r\n",
}
LANGUAGES |= {
    f"{language} with the marks of windows": (program(language, _BOM + source), "42\n")
    for language, source in CRLF_SOURCES.items()
}

ARCHIVES: dict[str, tuple[Request, Expected]] = {
    "zip with one folder, of a mac": (
        archive(
            "python",
            {
                "my app/main.py": "import helper\nprint(helper.x)",
                "my app/helper.py": "x = 3",
                "__MACOSX/my app/._main.py": "junk",
            },
        ),
        "3\n",
    ),
    "zip with one folder, in c": (
        archive("c", {"p/main.c": USES_UTIL, **{f"p/{name}": text for name, text in UTIL.items()}}),
        "8\n",
    ),
    "zip with backslashes": (
        archive("python", {"main.py": "import pkg.a\nprint(pkg.a.x)", "pkg\\a.py": "x = 5"}),
        "5\n",
    ),
    "zip with a dot before names": (archive("python", {"./main.py": "print(6)"}), "6\n"),
    "files with backslashes": (
        files("python", files={".\\main.py": "import pkg.a\nprint(pkg.a.x)", "pkg\\a.py": "x = 5"}),
        "5\n",
    ),
    "script without a mode": (
        files(
            None, files={"run.sh": "#!/bin/sh\r\necho ran\r\n"}, execute={"command": ["./run.sh"]}
        ),
        "ran\n",
    ),
    "base64 with line breaks": (program("python", {"base64": "cHJp\r\nbnQoMSk=\n"}), "1\n"),
    "array that is larger than a file may be": (
        program("cpp", "int a[1 << 28] = {1};\nint main() { return a[1]; }"),
        {"status": "compile_failed", "limit": "file"},
    ),
}

CASES = LANGUAGES | ARCHIVES


@pytest.fixture(scope="module")
def sent(server) -> dict[str, str]:
    """The ids of all tasks, by name."""
    announced = poll_until(
        lambda: server.get("/api/v1/executors")[1]["items"], description="an executor"
    )
    languages = announced[0]["languages"]
    task_ids = {}
    for name, (request, _) in CASES.items():
        status, task = server.post("/api/v1/tasks", request)
        assert status == 201, (name, task)
        if task["language"] in (None, *languages):
            task_ids[name] = task["id"]
    return task_ids


@pytest.mark.parametrize("name", CASES)
def test_real_world_program(name, sent, server):
    if name not in sent:
        skip_missing_dependency("Its language is not here. make deps-system installs it.")
    task = {"done": False}
    while not task["done"]:  # they share a machine, so the last one may wait for minutes
        _, task = server.get(f"/api/v1/tasks/{sent[name]}?wait=60")
    expected = CASES[name][1]
    if isinstance(expected, str):
        expected = {"status": "success", "stdout": expected}
    assert {field: task.get(field) for field in expected} == expected, task


def test_zip_without_entry_point_is_rejected_at_submission(server):
    status, error = server.post("/api/v1/tasks", archive("python", {"app.py": "print(1)"}))
    assert (status, "main.py" in str(error)) == (422, True)
