"""What the tracer sends to a collector, and that a collector cannot hold up an exit."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from tests.support.processes.lone_process import python
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.config import Settings
from zephyr.local.etcd import free_port
from zephyr.protocol.model import Instant
from zephyr.telemetry.tracing import Tracer

HEADERS = {"Traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.received.append((self.path, ExportTraceServiceRequest.FromString(body).resource_spans[0]))
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def export(monkeypatch):
    """Return a function that exports one request, and returns the path, the resource's attributes and the span."""
    monkeypatch.setattr("zephyr.telemetry.tracing.EXPORT_TIMEOUT_S", WAIT_MAX_S)

    def export(path="/v1/traces", status=200, **options):
        with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server:
            server.received = []
            threading.Thread(target=server.handle_request, daemon=True).start()
            tracer = Tracer(Settings(id="n1", otlp_endpoint=f"http://127.0.0.1:{server.server_port}{path}"))
            tracer.export(HEADERS, "put", status, began=Instant(1, 1000), ended_s=2, trace={}, **options)
            tracer.close()
        [(posted, spans)] = server.received
        return posted, texts(spans.resource), spans.scope_spans[0].spans[0]

    return export


def texts(holder):
    return {attribute.key: attribute.value.string_value for attribute in holder.attributes}


@pytest.mark.parametrize(("given", "posted"), [("", "/v1/traces"), ("/", "/v1/traces"), ("/own?a=1", "/own?a=1")])
def test_an_endpoint_without_a_path_gets_the_standard_one(export, given, posted):
    assert export(given)[0] == posted


@pytest.mark.parametrize(("status", "code"), [(404, Status.STATUS_CODE_UNSET), (503, Status.STATUS_CODE_ERROR)])
def test_only_a_server_error_marks_the_span(export, status, code):
    assert export(status=status)[2].status.code == code


def test_a_span_names_the_method(export):
    assert texts(export(method="PUT")[2])["http.request.method"] == "PUT"


@pytest.mark.parametrize(
    ("variable", "value", "name"),
    [
        ("OTEL_SERVICE_NAME", "", "zephyrcache"),
        ("OTEL_SERVICE_NAME", "sessions", "sessions"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=carts", "carts"),
    ],
)
def test_the_environment_can_name_the_service(export, monkeypatch, variable, value, name):
    monkeypatch.setenv(variable, value)
    resource = export()[1]
    assert (resource["service.name"], resource["service.instance.id"]) == (name, "n1")


def test_an_exporter_that_hangs_does_not_hold_up_the_exit():
    script = """
import threading
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from zephyr import config
from zephyr.telemetry import tracing
OTLPSpanExporter.shutdown = lambda *_, **__: threading.Event().wait()
tracing.EXPORT_TIMEOUT_S = 0.1
tracing.Tracer(config.Settings(otlp_endpoint="http://127.0.0.1:1")).close()
"""
    with python("-c", script) as process:
        assert process.wait(WAIT_MAX_S) == 0


def test_a_failed_export_logs_no_secret_of_the_endpoint():
    script = f"""
import signal
from zephyr import config
from zephyr.telemetry import log
from zephyr.protocol import model
from zephyr.telemetry import tracing
settings = config.Settings(otlp_endpoint="http://u:s3c@127.0.0.1:{free_port()}/v1/traces?token=s3c&code=s3c")
log.configure_logging(settings)
tracer = tracing.Tracer(settings)
tracer.export({HEADERS}, "put", 200, began=model.Instant(1, 1000), ended_s=2, trace={{}})
tracer.close()
signal.pause()
"""
    with python("-c", script) as process:
        block_until(lambda: "export" in process.log.text())
        assert "s3c" not in process.log.text()
