"""Counts made-up requests with the Python client, as a small web service would."""

import random
import sys
import time

from prometheus_client import Counter, Histogram, Summary, start_http_server

HANDLERS = ["/api/" + name for name in "users orders carts items login search stock".split()]
latency = Histogram("http_request_duration_seconds", "Latency.", ["method", "handler"])
requests = Counter("http_requests", "Requests.", ["method", "handler", "status"])
sizes = Summary("http_response_size_bytes", "Sizes of responses.", ["handler"])


def request():
    method = random.choices(["GET", "POST"], [4, 1])[0]
    handler = random.choices(HANDLERS, [32, 16, 8, 4, 2, 1, 1])[0]
    latency.labels(method, handler).observe(random.lognormvariate(-3, 1))
    requests.labels(method, handler, random.choices([200, 404, 500], [50, 1, 1])[0]).inc()
    sizes.labels(handler).observe(random.randrange(9000))


for _ in range(10000):
    request()
start_http_server(int(sys.argv[1]), "127.0.0.1")
while True:
    request()
    time.sleep(0.03)
