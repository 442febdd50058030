"""Conformance tests for ``ports.scaler.Scaler``."""

from __future__ import annotations

from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.ids import ExecutorName

POOL = PoolSettings(name="lab", maximum=8)


class ScalerSuite:
    """Subclass this and implement ``open_scaler``."""

    pool = POOL
    scaler: Scaler

    def open_scaler(self, pool: PoolSettings) -> Scaler:
        """Return a scaler for the pool, which has no machines at the start of a test.

        A test may call this again to simulate a judicator taking over.
        """
        raise NotImplementedError(f"{type(self).__name__} must say how a scaler is made")

    def settle(self) -> None:
        """Wait until the backend has carried out all requests."""

    def setup_method(self) -> None:
        """Open a scaler for each test."""
        self.scaler = self.open_scaler(self.pool)

    def teardown_method(self) -> None:
        self.scaler.close()

    def grow_to(self, total: int) -> list[ExecutorName]:
        """Grow the pool to ``total`` machines and return them."""
        self.scaler.grow(total)
        assert len(self.scaler.list_machines()) == total  # those without a name are counted as well
        self.settle()
        machines = list(self.scaler.list_machines())
        assert len(machines) == total
        assert all(machines)
        return machines

    def test_grow_is_idempotent_and_never_shrinks(self) -> None:
        assert list(self.scaler.list_machines()) == []
        two = self.grow_to(2)
        assert self.grow_to(2) == two
        self.scaler.grow(1)
        assert self.scaler.list_machines() == two

    def test_remove_affects_only_the_named_machines(self) -> None:
        first, second, third = self.grow_to(3)
        self.scaler.remove([second, ExecutorName("nobody")])
        assert set(self.scaler.list_machines()) == {first, third}
        self.settle()
        self.scaler.remove([second])
        self.settle()
        assert set(self.scaler.list_machines()) == {first, third}

    def test_machine_names_are_never_reused(self) -> None:
        before = self.grow_to(2)
        self.scaler.remove(before)
        self.settle()
        assert not set(before) & set(self.grow_to(2))

    def test_new_scaler_finds_existing_machines(self) -> None:
        before = self.grow_to(2)
        successor = self.open_scaler(self.pool)
        assert set(successor.list_machines()) == set(before)
        successor.remove(before[:1])
        self.settle()
        assert set(self.scaler.list_machines()) == set(before[1:])

    def test_close_is_idempotent(self) -> None:
        self.scaler.close()
        self.scaler.close()
