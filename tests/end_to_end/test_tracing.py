"""Traced requests reach an OpenTelemetry collector. The test stands for the collector, on the official protocol."""

import gzip
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"


async def test_a_traced_request_is_exported_as_a_child_of_its_clients_span(start_cluster):
    spans: list[Any] = []

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.headers["Content-Encoding"] == "gzip":
                body = gzip.decompress(body)
            for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                spans.extend(span for scope in resource.scope_spans for span in scope.spans)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_arguments: Any) -> None:
            """Say nothing."""

    collector = HTTPServer(("127.0.0.1", 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    try:
        url = f"http://127.0.0.1:{collector.server_port}/v1/traces"
        cluster = await start_cluster(3, "--otlp-endpoint", url, etcd=False)
        target = f"http://{cluster.nodes[0].http}/kv/a"
        for flags in ("01", "00"):
            headers = {"traceparent": f"00-{TRACE}-{PARENT}-{flags}"}
            async with cluster.session.put(target, data=b"1", headers=headers) as answer:
                assert answer.status in (201, 204)
        cluster.nodes[0].terminate()  # A node sends its remaining traces before it ends.
    finally:
        collector.shutdown()
        collector.server_close()
    [served] = [span for span in spans if span.name == "put"]
    assert (served.trace_id.hex(), served.parent_span_id.hex()) == (TRACE, PARENT)
    replicas = [span for span in spans if span is not served]
    assert {span.name for span in replicas} == {"replica n2", "replica n3"}
    assert {span.parent_span_id for span in replicas} == {served.span_id}
    assert all(served.start_time_unix_nano <= span.start_time_unix_nano <= span.end_time_unix_nano for span in replicas)
