//! Tests on both drivers which redirects are followed and how the others fail.

use super::*;

on_every_driver! {
    redirects_are_followed
    redirects_that_end_in_failure
}

fn redirect(status: &str, location: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nLocation: {location}\r\nContent-Length: 4\r\n\r\nmove")
        .into_bytes()
}

fn redirects_are_followed<D: Loopback>() {
    let target = Server::new(|listener| {
        let requests = respond(&listener, &[ok("", b"a 1\n")]);
        assert!(requests[0].starts_with("GET /c?d=e HTTP/1.1\r\n"));
    });
    let to_name = format!("http://localhost:{}/c?d=e", target.address.port());
    let server = Server::new(move |listener| {
        let responses = [
            redirect("301 Moved Permanently", "/b"),
            redirect("307 Temporary Redirect", &to_name),
        ];
        let requests = respond(&listener, &responses);
        assert!(requests[1].starts_with("GET /b HTTP/1.1\r\n"));
    });
    let mut client = Client::<D>::new();
    client.start(0, &[server.address]);
    client.run_until(|client| !client.sink.wanted.is_empty());
    let port = target.address.port();
    assert_eq!(client.sink.wanted, [(0, "localhost".to_owned(), port)]);
    assert_eq!(client.fetcher.in_flight(), 1);
    // Addresses for another host or target are ignored, and so is a repeated result.
    client.resolved(0, "other", Ok(vec![target.address]));
    for id in [9, 0, 0] {
        client.resolved(id, "localhost", Ok(vec![target.address]));
    }
    client.finish();
    assert_eq!(take_ok(&mut client, 0).0, b"a 1\n");
    server.join();
    target.join();
}

fn redirects_that_end_in_failure<D: Loopback>() {
    let no_host = "lookup h.invalid: no such host";
    for (status, location, follow, words) in [
        ("302 Found", "/again", true, "stopped after 10 redirects"),
        ("302 Found", "/again", false, "status 302 Found"),
        ("302 Found", "", true, "status 302 Found"),
        ("304 Not Modified", "/x", true, "status 304"),
        ("308 Moved", "ftp://h/", true, "unsupported scheme"),
        ("303 See Other", "http://h.invalid/", true, no_host),
    ] {
        let response = redirect(status, location);
        let (finished, wait_finished) = channel();
        let server = Server::new(move |listener| {
            let mut stream = accept_one(&listener);
            let mut requests = 0;
            while !read_request(&mut stream).is_empty() {
                requests += 1;
                stream.write_all(&response).unwrap();
            }
            finished.send(requests).unwrap();
        });
        let mut client = Client::<D>::new();
        client.rules.follow_redirects = follow;
        client.start(0, &[server.address]);
        client.run_until(|c| c.fetcher.in_flight() == 0 || !c.sink.wanted.is_empty());
        for (id, host, _) in std::mem::take(&mut client.sink.wanted) {
            client.resolved(id, &host, Err("no such host".to_owned()));
        }
        let error = client.sink.error(0).to_string();
        assert!(error.contains(words), "{error}");
        client.fetcher.forget(0);
        let requests: usize = wait_finished.recv().unwrap();
        assert_eq!(requests, if words.starts_with("stopped") { 10 } else { 1 });
        server.join();
    }
}
