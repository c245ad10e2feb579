"""Checks a file with tools that others wrote: validate.py KIND FILE.

For compose and kubernetes, it prints the variables of each member in one line.
"""

import json
import sys
from pathlib import Path

import yaml


def openapi(file: Path) -> None:
    from openapi_spec_validator import validate

    validate(json.loads(file.read_text()))


def otlp(file: Path) -> None:
    from google.protobuf.json_format import Parse
    from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

    message = Parse(file.read_text(), ExportTraceServiceRequest())
    print(len(message.resource_spans[0].scope_spans[0].spans), "spans")


def print_member(file: Path, variables: dict[str, str]) -> None:
    lines = file.with_name("Dockerfile").read_text().splitlines()
    of_image = [line.removeprefix("ENV ") for line in lines if line.startswith("ENV ")]
    # These name files that exist only in a container, where tests/package/image.sh checks them. Without them, a member must be open.
    files = ("QUORATE_CONFIG", "QUORATE_AT", "QUORATE_TLS_DIR", "QUORATE_ROOT_PASSWORD_FILE")
    given = {name: value for name, value in variables.items() if value and name not in files}
    print(*of_image, "QUORATE_OPEN_ACCESS=on", *(f"{name}={value}" for name, value in given.items()))


def compose(file: Path) -> None:
    for service in yaml.safe_load(file.read_text())["services"].values():
        if "ports" in service:
            print_member(file, service["environment"])


def kubernetes(file: Path) -> None:
    import kubernetes_validate

    objects = list(yaml.safe_load_all(file.read_text()))
    for each in objects:
        kubernetes_validate.validate(each, "1.35", strict=True)
    (members,) = (each for each in objects if each["kind"] == "StatefulSet")
    variables = members["spec"]["template"]["spec"]["containers"][0]["env"]
    (settings,) = (each["data"] for each in objects if each["kind"] == "ConfigMap")
    for number in range(members["spec"]["replicas"]):
        pod = f"{members['metadata']['name']}-{number}"
        print_member(file, settings | {each["name"]: each.get("value", pod) for each in variables})


CHECKS = {"openapi": openapi, "otlp": otlp, "compose": compose, "kubernetes": kubernetes}
CHECKS[sys.argv[1]](Path(sys.argv[2]))
