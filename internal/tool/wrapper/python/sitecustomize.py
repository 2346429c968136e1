"""Applies quipu_guard to prometheus_client, if the program imports it. quipu run puts this module on PYTHONPATH.

Every Python program that the service starts runs both modules, so they import little, and need no recent syntax.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

import quipu_guard

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Finder:
    """Finds the client's module values as Python would, and guards it once it has been executed."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name != "prometheus_client.values":
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def exec_module(module: Any) -> None:
            execute(module)
            if module.__name__ == name:  # the loader of an archive serves all its modules
                quipu_guard.guard(module)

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
