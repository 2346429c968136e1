"""Removes the hazards of prometheus_client's multiprocess mode, which quipu run turns on for any Python service.

- The client maps sparse files. On a full file system, the first write to a page kills the process with SIGBUS. If the
  client cannot create a file, it raises an exception in the request that counts.
- Each object writes its own total to its series' entry. Two objects for one series overwrite each other's counts, and
  a reset discards the counts that were not read yet.
- All metrics share one lock, so a signal handler that counts can wait for its own thread.
"""

from __future__ import annotations

import atexit
import os
import sys
from _thread import RLock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_PAGE_BYTES = 4096
_INITIAL_BYTES = 1 << 16
_ENTRY_OVERHEAD_BYTES = 28  # the key's length, its padding, the value and the time

_totals: dict[object, Any] = {}  # the one object for each entry that is not a gauge's


def guard(values: Any) -> None:
    """Patches the module prometheus_client.values."""
    if not hasattr(values, "MmapedDict"):
        return
    make_class = values.MultiProcessValue
    GuardedFile.mapped_type, values.MmapedDict = values.MmapedDict, GuardedFile
    values.Lock = RLock
    values.MultiProcessValue = lambda *args, **kwargs: _with_shared_totals(make_class(*args, **kwargs))
    values.ValueClass = values.get_value_class()


def _with_shared_totals(base: Any) -> Any:
    """Returns a class of values like base, in which each counter and bucket has one object, and never falls."""

    class Total(base):  # type: ignore[misc]
        def set(self, value: float, timestamp: float | None = None) -> None:
            self.inc(max(value - self.get(), 0.0))

    class Value(base):  # type: ignore[misc]
        def __new__(cls, kind: str, *args: Any, **kwargs: Any) -> Any:
            if kind == "gauge":
                return base(kind, *args, **kwargs)
            _, name, label_names, label_values, help_text = args[:5]
            key = (base, kind, name, frozenset(zip(label_names, label_values)), help_text)  # noqa: B905
            return _totals.get(key) or _totals.setdefault(key, Total(kind, *args, **kwargs))

    return Value


class GuardedFile:
    """Has the methods of the client's MmapedDict, and is guarded by the client's lock.

    It reserves the space for each value first. If that fails, the value stays in memory until a later write succeeds.
    """

    mapped_type: Any = None
    has_warned = False

    def __init__(self, path: str) -> None:
        self._pid = os.getpid()
        directory, name = os.path.split(path)
        kind = name.partition("_")[0]
        if kind != "gauge" and name != f"{kind}_{self._pid}.db":
            # The service has its own names for processes. quipu run would take the file for an archive of other files.
            path = os.path.join(directory, f"{kind}_{self._pid}_{os.urandom(8).hex()}.db")
        self._path = path
        self._fd = -1
        self._mapped: Any = None
        self._saved: set[str] = set()
        self._unsaved: dict[str, tuple[float, float]] = {}
        self._is_saving = False
        self._has_failed = False

    def read_value(self, key: str) -> tuple[float, float]:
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
        if self._pid == os.getpid():  # after a fork, the objects move to new files instead
            _totals.clear()
        self._unsaved.clear()
        if self._mapped is not None:
            self._mapped.close()
            os.close(self._fd)
            self._mapped = None

    def _save(self) -> None:
        """Creates the missing entries in order, because a histogram's last bucket shows that it is complete."""
        if self._is_saving:
            return  # a signal handler has interrupted the loop below
        self._is_saving = True
        try:
            if self._mapped is None:
                self._open()
            while self._unsaved:
                key = next(iter(self._unsaved))
                used = int.from_bytes(os.pread(self._fd, 4, 0), sys.byteorder)
                os.posix_fallocate(self._fd, used, len(key.encode()) + _ENTRY_OVERHEAD_BYTES)
                self._mapped.read_value(key)  # creates the entry, unless an earlier process with this ID has
                self._saved.add(key)
                value, timestamp = self._unsaved.pop(key)
                if value or timestamp:
                    self._mapped.write_value(key, value, timestamp)
        except OSError as error:
            self._warn(error)
            if not self._has_failed:
                self._has_failed = True
                atexit.register(self._save_at_exit)
        finally:
            self._is_saving = False

    def _save_at_exit(self) -> None:
        if self._unsaved and self._pid == os.getpid():  # a child has only a copy of these counts
            self._save()

    def _open(self) -> None:
        fd = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o666)
        try:
            os.posix_fallocate(fd, 0, _PAGE_BYTES)
            os.ftruncate(fd, max(os.fstat(fd).st_size, _INITIAL_BYTES))
            self._mapped = self.mapped_type(self._path)
        except OSError:
            is_empty = os.fstat(fd).st_size == 0
            os.close(fd)
            if is_empty:
                os.remove(self._path)  # some versions of the client would fail every scrape
            raise
        self._fd = fd

    def _warn(self, error: OSError) -> None:
        """Bypasses the module logging, whose handlers may count too."""
        if GuardedFile.has_warned:
            return
        GuardedFile.has_warned = True
        message = f"quipu: cannot save metrics in {self._path}: {error}; they are lost if this process ends first\n"
        if isinstance(error, PermissionError):
            message += "quipu: if the service switches its user, make that user the owner of quipu run's --dir\n"
        try:  # noqa: SIM105 - contextlib would slow down each start
            os.write(2, os.fsencode(message))
        except OSError:
            pass  # the log may be on the same full disk
