"""Decides whether a Redis transaction is safe to resend.

A retry replays the applied writes, but runs reads and writes whose condition failed again, now after the later writes.
After GET and DEL it would return no value, and after SETNX and DEL it would create the key.
"""

import time
from dataclasses import dataclass

# A script that fails does not use up its ID. An EXPIRE does, even if its condition fails.
_CONDITIONAL = {"EVAL", "EVALSHA", "HSETNX", "MSETNX", "RENAMENX", "SETNX"}
_CONDITIONS = {"SET": {"NX", "XX"}, "INCREX": {"LBOUND", "UBOUND"}}
_INCREMENTS = {"DECR", "DECRBY", "HINCRBY", "HINCRBYFLOAT", "INCR", "INCRBY", "INCRBYFLOAT"}


@dataclass
class Step:
    """One command of a transaction, without QUIPU.ONCE and its ID."""

    name: str
    args: list[str]
    writes: bool

    def __post_init__(self) -> None:
        if self.name == "REPLAYED" and self.args:
            self.name, self.args = self.args[0].upper(), self.args[1:]
        if self.name == "GETEX" and len(self.args) == 1:
            self.writes = False
        self.options = {arg.upper() for arg in self.args[1:]}

    def touched_keys(self) -> list[str]:
        match self.name, self.args:
            case "DEL" | "EXISTS" | "MGET" | "RENAME" | "RENAMENX" | "TOUCH" | "UNLINK", keys:
                return keys
            case "MSET" | "MSETNX", pairs:
                return pairs[::2]
            case "EVAL" | "EVALSHA" | "EVAL_RO" | "EVALSHA_RO", [_, count, *rest] if count.isdecimal():
                return rest[: int(count)]
        return self.args[:1]

    def may_run_again(self) -> bool:
        return not self.writes or self.name in _CONDITIONAL or bool(self.options & _CONDITIONS.get(self.name, set()))

    def only_creates(self) -> bool:
        """Reports whether a retry gets the same refusal for as long as the key exists."""
        return self.name.endswith("SETNX") or (self.name == "SET" and self.options & {"NX", "GET"} == {"NX"})

    def keeps_key(self) -> bool:
        # An expiry that is not in the future deletes the key.
        now = {"EXPIRE": 0, "PEXPIRE": 0, "EXPIREAT": time.time(), "PEXPIREAT": 1000 * time.time()}
        if self.name in now and len(self.args) > 1:
            return self.args[1].isdecimal() and int(self.args[1]) > now[self.name]
        return self.name in _INCREMENTS


def find_conflict(steps: list[Step]) -> str | None:
    """Names a read or conditional write, and a later write of its key that would change the result of a retry."""
    repeated: dict[str, Step] = {}
    for step in steps:
        keys = list(repeated) if step.name in ("FLUSHALL", "FLUSHDB") else step.touched_keys()
        for earlier in map(repeated.get, keys):
            if earlier and step.writes and not (earlier.only_creates() and step.keeps_key()):
                return f"{earlier.name} before {step.name}"
        if step.may_run_again():
            repeated.update(dict.fromkeys(keys, step))
    return None
