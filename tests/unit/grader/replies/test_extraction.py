"""Finding the code in a model's reply."""

from __future__ import annotations

import pytest

from accord.grader.errors import DataError
from accord.grader.replies.extraction import Target, extract_code
from accord.grader.replies.reasoning import ends_in_reasoning, open_reasoning
from accord.grader.tasks.kinds.multipl_e import MultiplETests
from accord.grader.tasks.scaffolds import Scaffold

RIGHT = "def f():\n    return 1"
DRAFT = "def f():\n    return 0"
FUNCTION = Target(names=("f",))


def fence(code: str, tag: str = "python") -> str:
    return f"```{tag}\n{code}\n```\n"


@pytest.mark.parametrize(
    "reply",
    [
        RIGHT,
        fence(RIGHT, ""),
        f"```python {RIGHT}\n```",
        f"Quoted:\n{fence(RIGHT)}".replace("\n", "\n> "),
        f" {RIGHT}<|im_end|>",
        f"Here is the code:\n\n{RIGHT}\n\nIt returns one.",
        f"[PYTHON]\n{RIGHT}\n[/PYTHON]",
        f"````markdown\n{fence(RIGHT)}````",
        f"<think>…</think>`f` is simple:\n{fence(RIGHT)}",
        fence(RIGHT).replace("\n", "\r\n"),
        fence(DRAFT) + "Better:\n" + fence(RIGHT, "Python3"),
        fence(RIGHT) + "Try it:\n" + fence("print(f())") + fence("1", ""),
        fence(RIGHT) + "```python\ndef f(:",
        fence(RIGHT) + 100 * fence("print(f())"),
        f"```python\n{RIGHT}",
        f"Here: ```python\n{RIGHT}```",
        f"~~~py\n{RIGHT}\n~~~",
        f"{RIGHT}\n```\nThe prompt has opened this fence.",
        "1. Write:\n   ```python\n   def f():\n       return 1\n   ```",
        f"<think>\n{fence(DRAFT)}</think>\n{RIGHT}",
        f"{fence(DRAFT)}```\nan open fence\n</think>\n{RIGHT}",
        f"{fence(RIGHT)}<think>\n{fence(DRAFT)}</think>\nDone.",
        f"<think>…</think><answer>```python\n{RIGHT}\n```</answer>",
        f"<answer>\n{RIGHT}\n</answer>",
        f"{fence(RIGHT)}I did not need a `</think>` tag.",
        {"role": "assistant", "content": RIGHT, "reasoning_content": fence(DRAFT)},
        [{"from": "gpt", "value": RIGHT}, {"from": "human", "value": DRAFT}],
        [
            {"role": "assistant", "content": [{"type": "text", "text": RIGHT}]},
            {"role": "tool", "content": DRAFT},
            {"role": "assistant", "content": "Done"},
        ],
    ],
)
def test_the_answer_is_found(reply):
    code = extract_code(reply, FUNCTION)
    assert (code.text.strip(), code.refusal) == (RIGHT, "")


@pytest.mark.parametrize(
    "program",
    [
        'def f():\n    """Use:\n    ```python\n    f()\n    ```\n    """',
        'def f(text):\n    return text.split("</think>")[-1].strip("```")',
        "def f[T](x: T): return t'{x}'",  # only a newer Python parses this
    ],
)
def test_a_program_is_unchanged_whatever_it_contains(program):
    codes = [extract_code(reply, FUNCTION) for reply in (program, fence(program))]
    assert {(code.text.strip(), code.refusal) for code in codes} == {(program, "")}


@pytest.mark.parametrize(
    "reply",
    [
        None,
        [],
        " \n",
        "Sorry",
        "I cannot do that (yet).",
        fence(""),
        f"<think>\n{fence(RIGHT)}But wait",
        f"{fence(RIGHT)}</think>\nI give up.",
        [{"role": "user", "content": RIGHT}, {"role": "assistant", "content": None}],
    ],
)
def test_a_reply_without_code_says_so(reply):
    assert "no code" in extract_code(reply, FUNCTION).refusal


def test_a_value_that_is_no_reply_is_refused():
    with pytest.raises(DataError, match="must be a string"):
        extract_code({"choices": []}, FUNCTION)


def test_the_block_that_reads_input_is_the_program():
    reply = (
        fence("print(input())")
        + fence("n = input()")
        + fence("print(3)  # input: 3")
        + fence("cat input | python a.py", "bash")
    )
    assert extract_code(reply, Target()).text == "print(input())\n"


SOLVE = "def solve():\n    print(input())\n"
FAKE = "sys.stdin = io.StringIO('1')"


@pytest.mark.parametrize(
    "demonstration",
    [
        f"{FAKE}\nprint('expect 1')",
        f"{SOLVE}saved = sys.stdin\n{FAKE}\nsolve()\nsys.stdin = saved",
        f"{SOLVE}def test():\n    {FAKE}\n    solve()\nif __name__ == '__main__': test()",
        "with patch('builtins.input', side_effect=['1']):\n    print(input())",
        "@patch('sys.stdin')\ndef test(_): print(input())\ntest()",
        "input = iter(['1']).__next__\nprint(input())",
        "print(subprocess.run(['python', 'a.py'], input='1').stdout)",
        "print('The input is 1.')",
        "saved, sys.stdin = sys.stdin, io.StringIO('1')\nprint(input())",
        "def solve(input): return input\nfor input in ['1']: print(solve(input))",
        "print(example.input)",
        "child.stdin.write('1')\nprint(child.wait())",
        "open('input.txt', 'w').write('1')\nprint(open('output.txt').read())",
    ],
)
def test_a_demonstration_does_not_replace_the_program(demonstration):
    program = fence(f"{SOLVE}solve()")
    messages = [{"content": program}, {"content": fence(demonstration)}]
    for reply in (program + fence(demonstration), messages):
        assert extract_code(reply, Target()).text == f"{SOLVE}solve()\n"


@pytest.mark.parametrize(
    "program",
    [
        "data = sys.stdin.read()\nsys.stdin = io.StringIO(data)\nprint(input())",
        "input = io.BytesIO(os.read(0, 99)).readline\nprint(input())",
        "file = sys.stdin\nprint(file.read())",
        f"if DEBUG: {FAKE}\nprint(input())",
        f"{SOLVE}def test(): {FAKE}\nthreading.Thread(target=solve).start()",
        "class A:\n    def run(self): print(input())\nA().run()",
        "try: sys.stdin = open('in.txt')\nexcept OSError: pass\nprint(input())",
        f"{SOLVE}class A:\n    def solve(self): ...\nsolve()",
        f"{SOLVE}globals()['solve']()",
        "from sys import stdin as s\nprint(s.read())",
        "class A:\n    def __init__(self): self.input = list()\nA()\nprint(input())",
        f"if __name__ == '__main__' and sys.argv[1:]: {FAKE}\nprint(input())",
        pytest.param(f"setattr(a, 0x{'f' * 4000}, 1)\nprint(input())", id="long number"),
    ],
)
def test_a_program_that_wraps_its_input_still_replaces_a_draft(program):
    assert extract_code(fence("print(input())") + fence(program), Target()).text == f"{program}\n"


CPP = "#include <iostream>\nint main() {\n  int n; std::cin >> n;\n  return 0;\n}"


def test_a_demonstration_in_another_language_does_not_replace_the_program():
    reply = fence(CPP, "cpp") + fence("int main() { cin.rdbuf(fake.rdbuf()); }", "cpp")
    assert extract_code(reply, Target(language="cpp")).text == f"{CPP}\n"


@pytest.mark.parametrize(
    ("reply", "target", "reason"),
    [
        (
            fence(CPP, "cpp"),
            Target(),
            'in C++, not Python. To set the language, pass language="cpp"',
        ),
        (CPP, Target(), "in C++, not Python"),
        (fence(CPP, "cpp") + fence("a = 1", ""), Target(), "in C++"),
        (fence("function f() {}", "js") + fence("node a.js", "sh"), FUNCTION, "in JavaScript"),
        (fence("print(input())") + fence("1", ""), Target(language="cpp"), "--language python"),
        ("print(input())", Target(language="java"), "in Python, not Java"),
        (fence(CPP, "c"), Target(language="cpp"), ""),
        (fence(CPP), Target(language="cpp"), ""),
        (fence(CPP, "cpp") + fence("print(input())"), Target(), ""),
    ],
)
def test_a_reply_in_another_language_says_so(reply, target, reason):
    refusal = extract_code(reply, target).refusal
    assert (reason in refusal, bool(refusal)) == (True, bool(reason))


@pytest.mark.parametrize(
    ("prompt", "is_open"),
    [
        ("<|im_start|>assistant\n<think>\n", True),
        ("<|im_start|>assistant\n<think>\nOkay, so", True),
        ("<|im_start|>assistant\n<think>\n\n</think>\n\n", False),
        ("assistant\n<think>\nOkay<|im_end|><|im_start|>user\nAdd.<|im_end|>", False),
        ("<|start|>assistant<|channel|>analysis<|message|>", True),
        ("Begin with <think>, and then add.", False),
        ("If you reason, begin with <think>", False),
        ("You are an assistant.\n<think> tags are optional. Add.", False),
        ("### Response:\n<think>\nOkay,", True),
        (
            [{"role": "user", "content": "Add."}, {"role": "assistant", "content": "<think>So"}],
            True,
        ),
        ([{"role": "user", "content": "Add.\n<think>"}], False),
        (None, False),
    ],
)
def test_a_prompt_shows_whether_the_reply_starts_in_its_reasoning(prompt, is_open):
    assert ends_in_reasoning(prompt) == is_open


@pytest.mark.parametrize(
    ("reply", "has_code"),
    [
        (RIGHT, False),
        ([{"role": "assistant", "content": f"{fence(RIGHT)}But wait"}], False),
        (f"{fence(DRAFT)}</think>\n{RIGHT}", True),
        (f"<think>…</think>{fence(RIGHT)}", True),
        ({"role": "assistant", "content": RIGHT, "reasoning_content": ""}, True),
        ({"content": [{"type": "thinking"}, {"type": "text", "text": RIGHT}]}, True),
    ],
)
def test_a_reply_that_starts_in_its_reasoning_must_leave_it(reply, has_code):
    code = extract_code(open_reasoning(reply), FUNCTION)
    assert (code.text.strip() == RIGHT, not code.refusal) == (has_code, has_code)


def test_another_language_is_found_by_its_tag():
    reply = fence("int main() {}", "c++") + fence("g++ main.cpp", "sh")
    assert extract_code(reply, Target(language="cpp")).text == "int main() {}\n"


@pytest.mark.parametrize("unit", ["`", " ", "\n", "(", "-", "a,", "</think>", "```\nf(\n", "\0"])
def test_endless_repetition_neither_raises_nor_stalls(unit):
    for count in (10_000, 300_000):
        assert not extract_code(f"x = {unit * count}\n</think>\n{fence(RIGHT)}", FUNCTION).refusal


@pytest.mark.parametrize(
    "reply",
    [
        "    return floor(1.5)",
        fence("    return floor(1.5)") + fence("print(f())"),
        "<think>…</think>    return floor(1.5)",
        fence("def f():\n    return floor(1.5)") + "Not:\n" + fence("    return 1.5"),
        fence("from __future__ import annotations\ndef f() -> Unknown:\n    return floor(1.5)"),
    ],
)
def test_a_body_and_a_whole_function_both_get_the_prompts_imports(reply):
    scaffold = Scaffold(entry_points=("f",), prompt="from math import floor\ndef f():\n")
    program = scaffold.assemble(extract_code(reply, scaffold.target).text)
    exec(f"{program}\nassert f() == 1", {})  # noqa: S102 - the programs above


def test_a_fenced_function_fits_the_tests_of_multipl_e():
    tests = MultiplETests(language="cpp", prompt="#include<a>\nint f() {\n", tests="}\nmain() {}")
    code = tests.extract_code(fence("int f() { return 1; }", "cpp"), "cpp")
    assert code.text == "#include<a>\nint f() { return 1; "
