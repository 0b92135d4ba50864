"""Serves OTLP with gRPC's own library, and prints what it takes. It fails as real receivers do."""
import itertools
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as messages
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2_grpc as service


class Receiver(service.MetricsServiceServicer):
    calls = itertools.count()

    def Export(self, request, context):
        if dict(context.invocation_metadata()).get("authorization") != "Bearer sesame":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "who is it?")
        if context.time_remaining() > 31:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the call has no deadline")
        if next(self.calls) == 0:
            context.abort(grpc.StatusCode.UNAVAILABLE, "100% busy")
        response = messages.ExportMetricsServiceResponse()
        for resource in request.resource_metrics:
            for metric in resource.scope_metrics[0].metrics:
                print("took", metric.name, metric.WhichOneof("data"), flush=True)
                if metric.name == "unwanted":
                    response.partial_success.rejected_data_points += 1
                    response.partial_success.error_message = "not wanted. " * 20
        return response


limit = ("grpc.max_receive_message_length", 8192)
server = grpc.server(ThreadPoolExecutor(1), options=[limit], compression=grpc.Compression.Gzip)
service.add_MetricsServiceServicer_to_server(Receiver(), server)
if sys.argv[2] == "https":
    pair = [open(name, "rb").read() for name in ("key.pem", "cert.pem")]
    server.add_secure_port(sys.argv[1], grpc.ssl_server_credentials([pair]))
else:
    server.add_insecure_port(sys.argv[1])
server.start()
print("listening", flush=True)
server.wait_for_termination()
