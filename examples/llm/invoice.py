"""Prints the invoice lines of a closed month as CSV. Usage: invoice.py YYYY-MM"""

import csv
import os
import re
import sys
from datetime import date, timedelta

from quipu_client import Client, QuipuError

tenant = os.getenv("QUIPU_TENANT", "llm")
quipu = Client(tenant=tenant)  # reads QUIPU_SERVER and QUIPU_TOKEN


def escape(text: str | None) -> str:
    """Keeps a spreadsheet from running text as a formula, whichever separator it assumes."""
    return re.sub(r"(^|[,;\t\r\n])(?=\W*[=+@-])", r"\1'", text or "")


def invoice(month: str) -> None:
    start = date.fromisoformat(f"{month}-01")
    end = (start + timedelta(days=31)).replace(day=1)
    lines: list[list[object]] = [["customer", "meter", "model", "tokens"]]
    for name in ["input_tokens", "output_tokens"]:
        report = quipu.usage(name, start=start, end=end, step="total", by=["subject", "model"])
        if not report.closed:
            sys.exit(f"the month is still open: when it has ended, run quipu usage close --tenant {tenant} {end}")
        lines += ([escape(row.subject), name, row.labels.get("model"), f"{row.value:f}"] for row in report.rows)
    csv.writer(sys.stdout, lineterminator="\n").writerows(lines)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        invoice(sys.argv[1])
    except QuipuError as error:
        sys.exit(f"{error.code}: {error}")
    except ValueError:
        sys.exit(__doc__)
