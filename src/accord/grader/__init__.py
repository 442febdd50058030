"""Turns a data set's row and a model's reply into a reward. It needs only the client's dependencies.

Example::

    from accord.grader import Grader

    row = {"tests": ["assert add(1, 2) == 3"]}
    reward = Grader().grade(row, "def add(a, b): return a + b")
    print(reward.value, reward.reason)
"""

from accord.grader.api import Grader
from accord.grader.errors import (
    BrokenProblem,
    DataError,
    GraderError,
    MissingField,
    MissingLibrary,
    NoVerdict,
    ServersDiffer,
)
from accord.grader.rewards import Reward
from accord.grader.verdicts.credit import GradedTest

__all__ = [
    "BrokenProblem",
    "DataError",
    "GradedTest",
    "Grader",
    "GraderError",
    "MissingField",
    "MissingLibrary",
    "NoVerdict",
    "Reward",
    "ServersDiffer",
]
