"""What every scaler must do: one test for each sentence of ``ports.scaler.Scaler``."""

from __future__ import annotations

from accord.apps.autoscale.interface import Scaler
from accord.config import Pool
from accord.core.model.ids import ExecutorName

POOL = Pool(name="lab", maximum=8)


class ScalerSuite:
    """See the module's docstring."""

    pool = POOL
    scaler: Scaler

    def open_scaler(self, pool: Pool) -> Scaler:
        """A scaler of that pool, which has no machines at the begin of a test. May be called again within
        one, as by a judicator that takes over.
        """
        raise NotImplementedError(f"{type(self).__name__} must say how a scaler is made")

    def settle(self) -> None:
        """Let what is behind the scaler do what it was told."""

    def setup_method(self) -> None:
        """Open a scaler for each test."""
        self.scaler = self.open_scaler(self.pool)

    def teardown_method(self) -> None:
        """End it."""
        self.scaler.close()

    def grown(self, total: int) -> list[ExecutorName]:
        """The machines after it was told to have so many."""
        self.scaler.grow(total)
        assert len(self.scaler.machines()) == total  # those without a name are counted as well
        self.settle()
        found = list(self.scaler.machines())
        assert len(found) == total
        assert all(found)
        return found

    def test_it_grows_to_a_total_and_a_repeat_adds_nothing(self) -> None:
        assert list(self.scaler.machines()) == []
        two = self.grown(2)
        assert self.grown(2) == two
        self.scaler.grow(1)
        assert self.scaler.machines() == two

    def test_it_removes_those_that_it_is_told_to_and_no_others(self) -> None:
        first, second, third = self.grown(3)
        self.scaler.remove([second, ExecutorName("nobody")])
        assert set(self.scaler.machines()) == {first, third}
        self.settle()
        self.scaler.remove([second])
        self.settle()
        assert set(self.scaler.machines()) == {first, third}

    def test_no_name_comes_back(self) -> None:
        before = self.grown(2)
        self.scaler.remove(before)
        self.settle()
        assert not set(before) & set(self.grown(2))

    def test_another_one_finds_what_the_former_had_started(self) -> None:
        before = self.grown(2)
        heir = self.open_scaler(self.pool)
        assert set(heir.machines()) == set(before)
        heir.remove(before[:1])
        self.settle()
        assert set(self.scaler.machines()) == set(before[1:])

    def test_closing_twice_does_no_harm(self) -> None:
        self.scaler.close()
        self.scaler.close()
