//! Scrapes ports that speak only HTTP/2, and checks that others are still spoken to in HTTP/1.1.

use super::site::{Site, TLS, UP};
use ringscrape_tests::net::free_address;

#[test]
fn a_port_with_only_http2_is_scraped_within_the_same_limits() {
    let Some(mut site) = Site::new() else { return };
    let [both, closing, refusing, forbidding] = [(); 4].map(|()| free_address());
    // Larger than the window of HTTP/2's flow control.
    let comment = "c".repeat(50_000);
    let line = |n| format!("# {comment}\nlarge{{n=\"{n}\"}} 1\n");
    site.write("large", &(0..90).map(line).collect::<String>());
    let old = site.demand("$server_protocol", "HTTP/1.1");
    // Only a connection that is kept gets to a third request, which this refuses.
    let kept = site.demand("$connection_requests", "[12]");
    let fields = site.demand("$http_authorization,$args", "Bearer hush,a=b");
    let only_http2 = |address, refusal: &str| {
        format!(
            "listen {address} ssl http2; root .; \
             if ($server_protocol != HTTP/2.0) {{ return {refusal}; }} \
             location /large {{ }} \
             location /zipped {{ gzip on; gzip_types text/plain; alias large; }} \
             location /slow {{ limit_rate 20k; alias large; }} \
             location /moved {{ return 302 /metrics; }}"
        )
    };
    site.nginx(&[
        format!("listen {both} ssl http2;"),
        only_http2(closing, "444"),
        only_http2(refusing, "505"),
        only_http2(forbidding, "403") + " keepalive_timeout 0;",
    ]);
    site.job(both, &[TLS, &old], UP);
    for address in [closing, refusing, forbidding] {
        site.job(address, &[TLS], UP);
    }
    let off = "enable_http2: false";
    site.job(closing, &[TLS, off], "EOF*enable_http2");
    site.job(forbidding, &[TLS, off], "403*enable_http2");
    site.job(closing, &[TLS, &kept], "401 Unauthorized");
    site.job(closing, &[TLS, &fields], "401 Unauthorized");
    let more = "bearer_token: hush, params: {a: [b]}";
    site.job(closing, &[TLS, &fields, more], UP);
    site.job(closing, &[TLS, "metrics_path: /moved"], UP);
    let patient = "scrape_interval: 4s";
    let limit = "body_size_limit: 100KB";
    site.job(closing, &[TLS, "metrics_path: /large", patient], UP);
    for path in ["metrics_path: /large", "metrics_path: /zipped"] {
        site.job(closing, &[TLS, path, limit], "body size limit exceeded");
    }
    let timeout = "deadline exceeded (while reading the body";
    site.job(closing, &[TLS, "metrics_path: /slow"], timeout);
    site.check_with_each_io();
}
