"""Keeps a fault of PROMETHEUS_MULTIPROC_DIR from stopping a service. quipu run puts this module on PYTHONPATH.

prometheus_client maps sparse files. On a full file system, the first write to a page kills the process with SIGBUS. If
it cannot create a file, it raises an exception in the request that counts. This module reserves the space for each
value first. If that fails, the value stays in memory until a later write succeeds.

Every Python program that the service starts runs this module, so it imports little, and needs no recent syntax.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_PAGE_BYTES = 4096
_INITIAL_BYTES = 1 << 16
_ENTRY_OVERHEAD_BYTES = 28  # the key's length, its padding, the value and the time


class GuardedFile:
    """Has the methods of prometheus_client's MmapedDict. The client's lock guards it."""

    mapped_type: "Any" = None
    has_warned = False

    def __init__(self, path: str) -> None:
        self._path = path
        self._fd = -1
        self._mapped: Any = None
        self._saved: set[str] = set()
        self._unsaved: dict[str, tuple[float, float]] = {}

    def read_value(self, key: str) -> "tuple[float, float]":
        if key not in self._saved:
            self._unsaved.setdefault(key, (0.0, 0.0))
            self._save()
        return self._unsaved.get(key) or self._mapped.read_value(key)

    def write_value(self, key: str, value: float, timestamp: float) -> None:
        if key in self._saved:
            self._mapped.write_value(key, value, timestamp)
        else:
            self._unsaved[key] = (value, timestamp)
        if self._unsaved:
            self._save()

    def close(self) -> None:
        if self._mapped is not None:
            self._mapped.close()
            os.close(self._fd)
            self._mapped = None

    def _save(self) -> None:
        """Creates the missing entries in order, because a histogram's last bucket shows that it is complete."""
        try:
            if self._mapped is None:
                self._open()
            while self._unsaved:
                key, (value, timestamp) = next(iter(self._unsaved.items()))
                used = int.from_bytes(os.pread(self._fd, 4, 0), sys.byteorder)
                os.posix_fallocate(self._fd, used, len(key.encode()) + _ENTRY_OVERHEAD_BYTES)
                self._mapped.read_value(key)  # creates the entry, unless an earlier process with this ID has
                if value or timestamp:
                    self._mapped.write_value(key, value, timestamp)
                self._saved.add(key)
                del self._unsaved[key]
        except OSError as error:
            self._warn(error)

    def _open(self) -> None:
        fd = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o666)
        try:
            os.posix_fallocate(fd, 0, _PAGE_BYTES)
            os.ftruncate(fd, max(os.fstat(fd).st_size, _INITIAL_BYTES))
            self._mapped = self.mapped_type(self._path)
        except OSError:
            os.close(fd)
            raise
        self._fd = fd

    def _warn(self, error: OSError) -> None:
        """Bypasses the module logging, because a handler may count, and would wait for the client's lock."""
        if GuardedFile.has_warned:
            return
        GuardedFile.has_warned = True
        message = f"quipu: cannot save metrics in {self._path}: {error}; they stay in memory until that works again\n"
        if isinstance(error, PermissionError):
            message += "quipu: if the service switches its user, make that user the owner of quipu run's --dir\n"
        try:  # noqa: SIM105 - contextlib would slow down each start
            os.write(2, os.fsencode(message))
        except OSError:
            pass  # the log may be on the same full disk


class Finder:
    """Makes prometheus_client use GuardedFile, if the program imports it."""

    @staticmethod
    def find_spec(name: str, path: "Any" = None, target: "Any" = None) -> "ModuleSpec | None":
        if name != "prometheus_client.values":
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def exec_module(module: "Any") -> None:
            execute(module)
            if module.__name__ == name and hasattr(module, "MmapedDict"):
                GuardedFile.mapped_type, module.MmapedDict = module.MmapedDict, GuardedFile

        loader.exec_module = exec_module
        return spec


def _run_shadowed_module() -> None:
    """Runs the sitecustomize that Python would have found without this one."""
    sys.path[:] = [entry for entry in sys.path if entry != os.path.dirname(__file__)]
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
        sys.modules[__name__] = this


sys.meta_path.insert(0, Finder)
_run_shadowed_module()
