"""Builds the OpenAPI document from the signatures and docstrings of the API's operations."""

import inspect
from collections.abc import Sequence
from types import NoneType
from typing import Any, Final

import msgspec

from totemd import __version__
from totemd.admin.tasks import ID_PATTERN
from totemd.web.api.errors import STATUSES, Failure
from totemd.web.api.operation import PREFIX, Download, EventStream, Operation
from totemd.web.api.tasks import GET_TASK, KEY, RunningTask
from totemd.web.http.conditions import TAGS_PATTERN

_BINARY: Final = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}

STALE: Final = "Totemd-Stale"

_TAGS: Final = '`*`, or a list of ETags, such as `"17", "18"`.'
_CONDITIONS: Final = {"If-Match": _TAGS, "If-None-Match": _TAGS, "If-Unmodified-Since": "A date, as in Last-Modified."}
_FOR_READS: Final = {
    "If-Modified-Since": "A date, as in Last-Modified.",
    "Range": "Byte ranges, such as `bytes=100-`.",
    "If-Range": "An ETag. If it does not match, the whole content is sent.",
}
_FOR_CHANGES: Final = {
    KEY: {
        "type": "string",
        "pattern": f'^({ID_PATTERN}|"{ID_PATTERN}")$',
        "description": "The change's id. A repeat gets the first response, on any node.",
    },
    "Prefer": {"type": "string", "description": f"With `respond-async` and an {KEY}, the server answers first."},
}
_READ_HEADERS: Final = {
    "ETag": "Identifies this state of the resource. Event streams and streamed downloads have none.",
    "Last-Modified": "The time of the last change, for files and directories.",
    STALE: "Present while this node may be missing changes. The value is the reason, such as no_quorum.",
}

_VERDICT: Final = {"text/plain": {"schema": {"type": "string"}}}

_PROBES: Final = {
    "healthz": "Get the overall health. The HTTP status is 200 for ok or warning, and 503 for critical or unknown.",
    "readyz": "Test whether this node is ready for clients. All critical health checks except `services` must pass.",
}


def openapi_document(operations: Sequence[Operation]) -> dict[str, Any]:
    """Return the OpenAPI 3.1 document that describes `operations`, /healthz and /readyz."""
    schemas: dict[str, Any] = {}
    paths: dict[str, dict[str, Any]] = {}
    for operation in operations:
        path = PREFIX + operation.path.replace("*", "")
        paths.setdefault(path, {})[operation.method.lower()] = _describe(operation, schemas)
    for name, summary in _PROBES.items():
        verdicts = {status: {"description": "The verdict.", "content": _VERDICT} for status in ("200", "503")}
        paths[f"/{name}"] = {"get": {"operationId": name, "summary": summary, "security": [], "responses": verdicts}}
    failure = _json_content(Failure, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "totemd",
            "version": __version__,
            "description": "Later releases may add fields to responses. Every path answers OPTIONS, and "
            "HEAD if it has GET. An operation refuses the preconditions that it does not list. "
            "A duration (`seconds`, `*_s`, `*_ms`) may also be sent as a text with units, such as 1m30s.",
        },
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {
                str(status): {"description": text, "content": failure} for status, (text, _) in STATUSES.items()
            },
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": "From `totemctl token create`."}
            },
        },
    }


def _schema(kind: Any, schemas: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON schema of the type `kind`. The schemas of the named types that it uses are added to `schemas`."""
    (schema,), components = msgspec.json.schema_components([kind], ref_template="#/components/schemas/{name}")
    for name, component in components.items():
        # Request bodies forbid further fields. All other objects are results, which are sent with all their fields.
        if "properties" in component and "additionalProperties" not in component:
            component["required"] = list(component["properties"])
        assert schemas.get(name, component) == component, f"two types are named {name}"
    schemas |= components
    return schema


def _json_content(kind: Any, schemas: dict[str, Any]) -> dict[str, Any]:
    return {"application/json": {"schema": _schema(kind, schemas)}}


def _describe(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    summary, _, details = (inspect.getdoc(operation.handle) or "").partition("\n\n")
    errors = {str(status): {"$ref": f"#/components/responses/{status}"} for status in STATUSES}
    described: dict[str, Any] = {
        "operationId": operation.handle.__name__,
        "tags": [operation.handle.__module__.rpartition(".")[2]],
        "summary": summary,
        "description": f"{details}\n\nRole: {operation.role}.".lstrip(),
        "parameters": [],
        "responses": _success(operation.result, schemas) | errors,
    }
    is_read = operation.method == "GET"
    headers = _CONDITIONS | _FOR_READS if is_read else _CONDITIONS if operation.is_conditional else {}
    for name, text in headers.items():
        required = name == "If-Match" and operation.needs_if_match
        schema = {"type": "string", "description": text} | ({"pattern": TAGS_PATTERN} if text == _TAGS else {})
        described["parameters"].append({"name": name, "in": "header", "required": required, "schema": schema})
    if not is_read:
        for name, schema in _FOR_CHANGES.items():
            described["parameters"].append({"name": name, "in": "header", "required": False, "schema": schema})
    if not is_read or operation is GET_TASK:
        described["responses"]["202"] = {
            "description": "Still running.",
            "content": _json_content(RunningTask, schemas),
        }
    if operation is GET_TASK:
        described["responses"] |= _success(NoneType, schemas)
    if is_read:
        responses = described["responses"]
        responses["200"]["headers"] = {
            name: {"description": text, "schema": {"type": "string"}} for name, text in _READ_HEADERS.items()
        }
        responses["206"] = {"description": "The requested ranges of the content.", "content": {"*/*": {}}}
        responses["304"] = {"description": "Not modified."}
    for each in operation.parameters:
        if each.location != "body":
            schema = _schema(each.type, schemas)
            parameter = {"name": each.name, "in": each.location, "required": each.required, "schema": schema}
            described["parameters"].append(parameter)
        elif each.type is bytes:
            described["requestBody"] = {"content": _BINARY}
        else:
            required = any(field.required for field in msgspec.structs.fields(each.type))
            described["requestBody"] = {"required": required, "content": _json_content(each.type, schemas)}
    return described


def _success(result: Any, schemas: dict[str, Any]) -> dict[str, Any]:
    if result is NoneType:
        return {"204": {"description": "Done."}}
    if result is EventStream:
        return {"200": {"description": "Server-sent events with JSON data.", "content": {"text/event-stream": {}}}}
    content = _BINARY if result is Download else _json_content(result, schemas)
    return {"200": {"description": "Success.", "content": content}}
