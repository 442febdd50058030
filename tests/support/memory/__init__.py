"""In-memory adapters for tests and simulations. They fulfill the same contracts as the real ones."""

from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore

__all__ = ["MemoryBlobs", "MemoryRegistry", "MemoryStore"]
