"""Adapts Schemathesis to Quipu. Each finding that is not a mismatch is matched as narrowly as possible."""

import re

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.openapi.checks import RejectedPositiveData

# Rules that OpenAPI cannot express, by the detail of the 400 response.
INEXPRESSIBLE = [
    r"lower -?[\d.]+ is above upper",  # compares two fields
    r"If-None-Match cannot be combined with If-Match",  # relates two headers
    r"consistency is not allowed in a batch that writes or is atomic",  # relates the query to the body
    r"id is missing: set it on all writes in an atomic batch",  # relates the query to the body
    r"(tenant|name|item) has \d+ bytes",  # maxLength counts characters, but the limit is in bytes
    r"name is not a hidden name of at most",  # the same, for a hidden name
    r"name contains a control character",  # a hidden name without ?hidden=true: relates the query to the body
    r'If-Match must be a quoted revision or \*, not "(\\")?\d{20,}',  # a number above 2^64-1 in a string
    r"quotas has .* more than once|id is also that of event",  # compare two fields of the elements
    r"amount is not allowed with tier",  # relates two fields
    r"(a quota|are quotas) of the reservation|has a tier in the reservation",  # depends on the stored reservation
    r"is not a quota of the reservation|amount may or may not be meant for",  # the same
    r"amount is missing, and the quota .* has none of its own",  # relates the elements to a field beside them
    r"step is required with at|amount is not allowed with at|at is not allowed for the step",  # relate two parameters
    r"at (must be (a time since|in the current|within the last)|is too far in the future)",  # depends on the clock
    r"^at must (not be empty|be a time|be an? |have an offset)",  # a date or a time in any spelling has no format
    r"startedIn (must be a month since|must start after|is in the future)",  # depend on the calendar and the clock
    r"startedIn is not allowed with at|step must be month or year with startedIn",  # relate two parameters
    r"cannot be combined with (at|figures)|step is required for figures",  # the same
    r"job is required with by|route requires by=route",  # the same
    r"at (must be now, or|is in the future)|from is more than \d+ \w+ before the end",  # depend on the calendar and the clock
    r"startDate (must be a date such as|is allowed only for the steps)",  # in a query: needs the calendar, or relates two parameters
    r"is not an IANA time zone",  # depends on the time zone database
    r"(from|to|before) must be a date or an RFC 3339 time in the years",  # a pattern cannot check the calendar
    r"(from|to|before) must (be a time with a zone|have an offset)",  # the pattern covers only the date
    r"to must be after from",  # compares two parameters
    r"time is required in a backfill",  # the route shares the schema of an event, in which the time is optional
    r"(from|to|before) is not the start of a whole|before must be after 1970 and in the past",  # depend on the time zone and clock
    r"limit cannot be combined with top or format=csv|cursor requires the parameter limit",  # relate two parameters
    r"escape (requires format=csv|is required, because)",  # relates two parameters, or depends on the stored history
    r"subject must be 1 to 200 bytes",  # maxLength counts characters, but the limit is in bytes
    r'label cannot select (a subject|by le)|labels must not have the name "subject"',  # a pattern cannot exclude one word
    r"step must be day or longer for a set|kind is required, because",  # depend on the stored history
    r"minutes are kept only",  # relates the step to the name, the labels and the clock
    r"id must be 1 to 512 bytes|labels make the series name \d+ bytes long",  # limits in bytes, of several fields
    r"cursor (is not the cursor of a|belongs to another) report",  # opaque; only a server can produce a valid one
    r"body is not an OTLP metrics request|X-Scope-OrgID is not valid",  # the OTLP specification defines the body
    r"comes from a missing value|looks like seconds",  # the schemas of a release must not become narrower
]

# The minimum and maximum of an amount do not apply to its string form.
OUT_OF_RANGE = r"expected a number of at most 128 characters|(amount|ifUsed|limit|used) must not be negative"
AMOUNTS = {"amount", "delta", "ifUsed", "limit", "lower", "upper", "used", "value"}
IDS = {"id", "item", "items", "subject", "tenant"}


@schemathesis.hook
def before_load_schema(ctx, raw_schema):
    """Closes the schemas of responses, so that a field or value that is not documented is a finding."""
    for schema in raw_schema["components"]["schemas"].values():
        schema.setdefault("additionalProperties", False)
        for field in schema.get("properties", {}).values():
            if "x-extensible-enum" in field:
                field["enum"] = field.pop("x-extensible-enum")


@schemathesis.hook
def map_body(ctx, body):
    """Writes 5.0 as 5. JSON Schema equates them, but integer fields such as ttlMs reject floats."""
    return without_zero_fractions(body)


def without_zero_fractions(value):
    if isinstance(value, dict):
        return {key: without_zero_fractions(member) for key, member in value.items()}
    if isinstance(value, list):
        return [without_zero_fractions(element) for element in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def has_amount_as(kind, value, key=None):
    if isinstance(value, dict):
        return any(has_amount_as(kind, member, name) for name, member in value.items())
    if isinstance(value, list):
        return any(has_amount_as(kind, element) for element in value)
    return key in AMOUNTS and isinstance(value, kind)


def has_other_spelling(value, key=None):
    """Reports whether a body has an integer as an ID, or null or [] for labels."""
    if key == "labels":
        return value in (None, []) or isinstance(value, dict) and None in value.values()
    if isinstance(value, dict):
        return any(has_other_spelling(member, name) for name, member in value.items())
    if isinstance(value, list):
        return any(has_other_spelling(element, key) for element in value)
    return key in IDS and type(value) is int


def requires_strings(case):
    return any(parameter.name == "int64" and parameter.is_required for parameter in case.operation.query)


@schemathesis.hook
def filter_failure(ctx, failure, case, response):
    """Returns False to accept a finding."""
    if isinstance(failure, RejectedPositiveData) and response.status_code == 400:
        detail = response.text if case.path == "/v1/metrics" else response.json().get("detail", "")
        if re.search(OUT_OF_RANGE, detail) and has_amount_as(str, case.body):
            return False
        return not any(re.search(rule, detail) for rule in INEXPRESSIBLE)
    # The server supports amounts as numbers and as strings, but each document describes only one form.
    other_form = (int, float) if requires_strings(case) else str
    if isinstance(failure, AcceptedNegativeData) and has_amount_as(other_form, case.body):
        return False
    if isinstance(failure, AcceptedNegativeData) and has_other_spelling(case.body):
        return False
    if requires_strings(case) and (case.query or {}).get("int64") != "string":
        return failure.title == "Server error"
    if case.method == "GET" and case.path in ("/livez", "/readyz") and response.status_code == 503:
        return failure.title != "Server error" or "another cluster" not in response.text  # a random cluster ID must fail
    if response.status_code == 417:
        return "Expect" not in response.request.headers  # a random header name; see RFC 9110, section 10.1.1
    return True
