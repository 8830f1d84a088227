"""Traced requests reach an OpenTelemetry collector."""

from tests.support.clients.collector import collecting

TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"


async def test_a_traced_request_is_exported_as_a_child_of_its_clients_span(start_cluster):
    with collecting() as (url, spans):
        cluster = await start_cluster(3, "--otlp-endpoint", url, etcd=False)
        target = f"http://{cluster.nodes[0].http}/kv/a"
        for flags in ("01", "00"):
            headers = {"traceparent": f"00-{TRACE}-{PARENT}-{flags}"}
            async with cluster.session.put(target, data=b"1", headers=headers) as answer:
                assert answer.status in (201, 204)
        cluster.nodes[0].terminate()  # A node sends its remaining traces before it ends.
    [served] = [span for span in spans if span.name == "put"]
    assert (served.trace_id.hex(), served.parent_span_id.hex()) == (TRACE, PARENT)
    replicas = [span for span in spans if span is not served]
    assert {span.name for span in replicas} == {"replica n2", "replica n3"}
    assert {span.parent_span_id for span in replicas} == {served.span_id}
    assert all(served.start_time_unix_nano <= span.start_time_unix_nano <= span.end_time_unix_nano for span in replicas)
