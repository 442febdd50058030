"""What the version before this one wrote and said, recorded when it was released:

    python -m tests.unit.upgrades.former

``test_upgrades.py`` holds the code of today against it.
"""

from __future__ import annotations

import base64
import json
import shutil
from pathlib import Path
from typing import Any

import msgspec
from hypothesis import HealthCheck, Phase, given, settings

from accord import __version__
from accord.core.lifecycle.batch import Batch
from accord.core.model.serialization import encode
from accord.core.model.task import Task
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import KeyValue, ReplicaProgress
from accord.rpc.codec import THRIFT_PATH
from tests.support.port_values import values

FOLDER = Path(__file__).parent / "recorded"
IDL, DOCUMENTS = FOLDER / "accord.thrift", FOLDER / "documents.json"
STORED: dict[str, type[msgspec.Struct]] = {
    type_.__name__: type_
    for type_ in (
        Task,
        Batch,
        Executor,
        Reliability,
        Credit,
        User,
        Token,
        KeyValue,
        ReplicaProgress,
    )
}
"""Everything that stores keep as documents."""
NUMBER = 12


def examples(type_: type[msgspec.Struct]) -> list[Any]:
    """Some values of a type, the same at each call."""
    found: list[Any] = []

    @settings(
        max_examples=NUMBER,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(values(type_))
    def gather(value: Any) -> None:
        found.append(value)

    gather()
    return found


def schemas() -> dict[str, Any]:
    """What documents of each type may look like, by names within ``$defs``."""
    found, parts = msgspec.json.schema_components(STORED.values())
    return {"of": dict(zip(STORED, found, strict=True)), "$defs": parts}


def record() -> None:
    """Write it all down."""
    FOLDER.mkdir(exist_ok=True)
    shutil.copy(THRIFT_PATH, IDL)
    documents = {
        name: [base64.b64encode(encode(value)).decode() for value in examples(type_)]
        for name, type_ in STORED.items()
    }
    content = {"version": __version__, "documents": documents, "schemas": schemas()}
    DOCUMENTS.write_text(json.dumps(content, separators=(",", ":"), sort_keys=True) + "\n", "utf-8")


if __name__ == "__main__":
    record()
