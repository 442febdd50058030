"""``accord eval``: judges the samples of a code model against HumanEval, MBPP or EvalPlus problems."""
