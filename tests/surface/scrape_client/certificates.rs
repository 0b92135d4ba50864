//! Scrapes nginx with certificates, keys and protocols that Go accepts, and with those it refuses.

use super::site::{Site, UP};
use ringscrape_tests::clock;
use ringscrape_tests::command::{self, command_in};
use ringscrape_tests::net::free_address;

const HERE: &str = "subjectAltName=IP:127.0.0.1";
const CA: &str = "basicConstraints=critical,CA:TRUE";
const P384: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-521";
const RSA1024: &str = "-newkey rsa:1024";
const TLS12: &str = "ssl_protocols TLSv1.2;";
/// In place of options: the certificate is issued ten days earlier or later.
const PAST: &str = "-10d";
const FUTURE: &str = "+10d";

/// A certificate to issue: its extensions, separated by spaces, and options of `openssl req`.
type Link<'a> = (&'a str, &'a str);

/// One nginx with a port for each case.
struct Cases {
    site: Site,
    servers: Vec<String>,
    issued: usize,
}

impl Cases {
    fn new() -> Option<Self> {
        Site::new().map(|site| Self {
            site,
            servers: Vec::new(),
            issued: 0,
        })
    }

    fn run(&self, line: &str) {
        command::run(&mut command_in(&self.site.path(""), line)).expect(0);
    }

    /// Issues a self-signed certificate, and each further one by the one before. Returns their
    /// names. Subjects repeat from chain to chain.
    fn issue(&mut self, links: &[Link<'_>]) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for (extensions, options) in links {
            self.issued += 1;
            let name = format!("c{}", self.issued);
            let extensions = extensions.replace(' ', "\n");
            let config = format!("[req]\ndistinguished_name=dn\n[dn]\nO=o\n[x]\n{extensions}\n");
            self.site.write("req.cnf", &config);
            let mut line = match *options {
                PAST | FUTURE => format!("env {} openssl req", clock::shifted_by(options)),
                _ => format!("openssl req {options}"),
            };
            if !options.contains("-newkey") {
                line += " -newkey ec -pkeyopt ec_paramgen_curve:P-256";
            }
            if let Some(issuer) = names.last() {
                line += &format!(" -CA {issuer}.pem -CAkey {issuer}.key");
            }
            self.run(&format!(
                "{line} -x509 -days 2 -nodes -config req.cnf -extensions x -subj /CN=level{} \
                 -keyout {name}.key -out {name}.pem",
                names.len()
            ));
            names.push(name);
        }
        names
    }

    /// Serves the last of `chain` with those before it, except the first.
    fn serve(&mut self, chain: &[String], nginx: &str, keys: &str, expected: &'static str) {
        let address = free_address();
        let own = &chain[chain.len() - 1];
        let sent = chain.iter().rev().take((chain.len() - 1).max(1));
        let sent: String = sent.map(|name| self.pem(name)).collect();
        self.site.write(&format!("{own}.chain"), &sent);
        let ciphers = match nginx.contains("ssl_ciphers") {
            true => "",
            false => "ssl_ciphers DEFAULT:@SECLEVEL=0;",
        };
        self.servers.push(format!(
            "listen {address} ssl; ssl_certificate {own}.chain; ssl_certificate_key {own}.key; \
             {ciphers} {nginx}"
        ));
        let keys = format!("scheme: https, tls_config: {{{keys}}}");
        // Each refused scrape needs a new handshake, and one server does all of them.
        self.site
            .job(address, &[&keys, "scrape_interval: 3s"], expected);
    }

    fn pem(&self, name: &str) -> String {
        self.site.read(&format!("{name}.pem"))
    }

    /// Adds a case in which the first of `links` is trusted.
    fn chain(&mut self, links: &[Link<'_>], expected: &'static str) {
        self.chain_with(links, "", "", expected);
    }

    fn chain_with(&mut self, links: &[Link<'_>], nginx: &str, keys: &str, expected: &'static str) {
        let chain = self.issue(links);
        let keys = format!("ca_file: {}.pem, {keys}", chain[0]);
        self.serve(&chain, nginx, &keys, expected);
    }

    /// Adds a case with an intermediate authority and a server, which get these extensions too.
    fn below(&mut self, authority: &str, server: &str, expected: &'static str) {
        let authority = format!("{CA} {authority}");
        let server = format!("{HERE}{server}");
        self.chain(&[(CA, ""), (&authority, ""), (&server, "")], expected);
    }

    /// Adds a case in which a self-signed certificate is issued again with the same key, and the
    /// old one, which has expired, is trusted.
    fn renewed(&mut self, extensions: &str, expected: &'static str) {
        let old = self.issue(&[(extensions, PAST)]).remove(0);
        self.site.write(&format!("{old}.old"), &self.pem(&old));
        self.run(&format!(
            "openssl x509 -in {old}.old -signkey {old}.key -days 2 -out {old}.pem"
        ));
        let keys = format!("ca_file: {old}.old");
        self.serve(&[old], "", &keys, expected);
    }

    fn check(&mut self) {
        self.site.nginx(&self.servers);
        self.site.engine("auto").expect(&self.site.expected);
    }
}

fn names(count: usize) -> String {
    let name = |n| format!(",DNS:host-{n:04}.example.test");
    (0..count).map(name).collect()
}

#[test]
fn certificates_that_go_accepts_are_accepted() {
    let Some(mut cases) = Cases::new() else {
        return;
    };
    let pss = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
    for (authority, server) in [
        ("", "-sha512"),
        (P384, "-sha512"),
        (P521, "-sha256"),
        (P521, "-sha512"),
        (RSA1024, "-sha384"),
        (RSA1024, pss),
        ("-newkey rsa:2048", pss),
        ("-newkey ed25519", ""),
        ("-sha1", ""),
    ] {
        cases.chain(&[(CA, authority), (HERE, server)], UP);
    }
    for key in [P384, P521, RSA1024] {
        for nginx in ["", TLS12] {
            cases.chain_with(&[(CA, ""), (HERE, key)], nginx, "", UP);
        }
    }
    cases.chain(&[(HERE, "-sha1")], UP);
    cases.chain(&[(HERE, "-newkey rsa:1024 -md5")], UP);
    cases.chain(&[&[(CA, ""); 13][..], &[(HERE, "")]].concat(), UP);
    let keytool = "basicConstraints=CA:TRUE,pathlen:2147483647";
    cases.chain(&[(keytool, ""), (HERE, "")], UP);
    let last = "basicConstraints=CA:TRUE,pathlen:0";
    cases.chain(&[(last, ""), (&format!("{HERE} {CA}"), "")], UP);
    let wildcard = [(CA, ""), ("subjectAltName=DNS:*.test", "")];
    cases.chain_with(&wildcard, "", "server_name: a.test", UP);

    cases.below("", &names(2000), UP);
    cases.below("", " extendedKeyUsage=anyExtendedKeyUsage", UP);
    // Go cannot read an identifier that is made from a UUID, but ringscrape's releases could.
    cases.below(
        "",
        " 2.25.329800735698586629295641978511506172918=DER:0500",
        UP,
    );
    cases.below("", " certificatePolicies=critical,1.2.3", UP);
    let required = "policyConstraints=critical,requireExplicitPolicy:0";
    let mapped = "certificatePolicies=1.2.3 policyMappings=critical,1.2.3:1.2.4";
    let any = "certificatePolicies=2.5.29.32.0 inhibitAnyPolicy=critical,0";
    for policies in [mapped, any] {
        let authority = format!("{required} {policies}");
        cases.below(&authority, " certificatePolicies=1.2.4", UP);
    }
    let limits = "nameConstraints=critical,permitted;URI:a.test,permitted;IP:127.0.0.0/255.0.0.0";
    cases.below(limits, ",URI:spiffe://a.test/b,DNS:b.test", UP);
    cases.below("nameConstraints=permitted;dirName:dn", "", UP);

    // The first blocks have bad base64, no certificate inside, and no end.
    let chain = cases.issue(&[(CA, ""), (HERE, "")]);
    let begin = "-----BEGIN CERTIFICATE-----";
    let end = "-----END CERTIFICATE-----";
    let damaged = format!("{begin}\n!\n{end}\n{begin}\nAAAA\n{end}\n{begin}\nAAAA\n");
    // An expired authority of the same name does not hide the right one.
    let past = cases.issue(&[(CA, PAST)]);
    let bundle = damaged + &cases.pem(&past[0]) + &cases.pem(&chain[0]);
    cases.site.write("bundle.pem", &bundle);
    cases.serve(&chain, "", "ca_file: bundle.pem", UP);
    // More authorities have the issuer's name than a search checks signatures.
    let named = format!("{CA} subjectKeyIdentifier=hash");
    let server = format!("{HERE} authorityKeyIdentifier=keyid:always");
    let chain = cases.issue(&[(&named, ""), (&server, "")]);
    let crowd = super::issuing::namesakes("level0", 150) + &cases.pem(&chain[0]);
    cases.site.write("crowd.pem", &crowd);
    cases.serve(&chain, "", "ca_file: crowd.pem", UP);
    cases.check();
}

#[test]
fn an_invalid_issuer_is_named_and_only_a_flag_accepts_it() {
    let Some(mut cases) = Cases::new() else {
        return;
    };
    let ca = (CA, "");
    let here = (HERE, "");
    let with = |extension| format!("{CA} {extension}");
    for (root, expected) in [
        (
            (CA, PAST),
            "trusted `CN=level0`, expired at*`ca_file`*--tls.allow-invalid-issuers",
        ),
        ((CA, FUTURE), "CN=level0*not valid before"),
        (
            ("basicConstraints=CA:FALSE", ""),
            "CN=level0*not an authority",
        ),
        (("keyUsage=keyCertSign", ""), "not an authority"),
        (
            ("subjectAltName=DNS:ü.test,email:ü@a.test", ""),
            "not an authority",
        ),
        (("certificatePolicies=DER:0500", ""), "not an authority"),
        (
            ("nameConstraints=critical,permitted;RID:1.2.3", ""),
            "not an authority",
        ),
        (
            (&with("keyUsage=digitalSignature"), ""),
            "CN=level0*lacks keyCertSign",
        ),
        (
            (&with("extendedKeyUsage=clientAuth"), ""),
            "lacks serverAuth",
        ),
        ((&with("1.2.3=critical,DER:0500"), ""), "extension (1.2.3)"),
        (("basicConstraints=CA:TRUE,pathlen:0", ""), "at most 0"),
    ] {
        cases.chain(&[root, ca, here], expected);
    }
    cases.below("keyUsage=digitalSignature", "", "lacks keyCertSign");
    cases.renewed(HERE, "not an authority");
    let waived = cases.site.expected.len();

    // The flag hides no other fault of such a chain.
    let device = ("basicConstraints=CA:FALSE", "");
    cases.chain(&[device, (HERE, PAST)], "expired at");
    cases.chain(&[device, (CA, PAST), here], "the issuer of*expired at");
    cases.chain(
        &[device, ("keyUsage=digitalSignature", ""), here],
        "the issuer of*not an authority",
    );
    let limited = ("nameConstraints=permitted;IP:10.0.0.0/255.0.0.0", "");
    cases.chain(&[limited, here], "not allow an IP");
    let chain = cases.issue(&[device, here]);
    let keys = format!("ca_file: {}.pem", cases.issue(&[device])[0]);
    cases.serve(&chain, "", &keys, "BadSignature");
    cases.check();

    cases.site.flags.push("--tls.allow-invalid-issuers");
    cases.site.expected[..waived].fill(UP);
    let engine = cases.site.engine("epoll");
    engine.expect(&cases.site.expected);
    engine.process.wait_for_log("can pose as any server");
    engine
        .process
        .wait_for_line(&["trusted only because", "CN=level0", "expired"]);
}

#[test]
fn harmless_certificates_that_go_refuses_keep_working() {
    let Some(mut cases) = Cases::new() else {
        return;
    };
    let ca = (CA, "");
    let client = format!("{HERE} {CA} extendedKeyUsage=clientAuth");
    cases.chain(&[(&client, "")], UP);
    let addresses = "nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0";
    for name in [",DNS:ü.test", ",email:ü@a.test", ",URI:urn:a"] {
        cases.below(addresses, name, UP);
    }
    let beside = [ca, ("subjectAltName=DNS:ü.test,DNS:a.test", "")];
    cases.chain_with(&beside, "", "server_name: a.test", UP);
    cases.check();
}

#[test]
fn certificates_that_go_refuses_are_refused_with_their_true_cause() {
    let Some(mut cases) = Cases::new() else {
        return;
    };
    let ca = (CA, "");
    let here = (HERE, "");
    let other = ("subjectAltName=IP:127.0.0.2,DNS:*.a.test", "");
    cases.chain(&[ca, other], "127.0.0.2, *.a.test, not for 127.0.0.1");
    cases.chain(&[other], "not for 127.0.0.1");
    cases.chain_with(&[ca, other], "", "server_name: b.b.a.test", "not for b.b.a");
    let unnamed = [ca, ("keyUsage=digitalSignature", "")];
    cases.chain_with(
        &unnamed,
        "",
        "server_name: level1",
        "common name is ignored",
    );

    cases.chain(
        &[ca, (HERE, PAST)],
        "\"the server's certificate expired at 2",
    );
    cases.chain(&[(HERE, PAST)], "\"the server's certificate expired at 2");
    cases.chain(&[ca, (HERE, FUTURE)], "is not valid before 2");
    cases.chain(&[ca, (CA, PAST), here], "the issuer of*expired at 2");
    cases.chain(
        &[ca, (CA, PAST), ca, here],
        "issuer 2 steps above*expired at 2",
    );

    for lesser in ["basicConstraints=CA:FALSE", "keyUsage=keyCertSign"] {
        cases.chain(&[ca, (lesser, ""), here], "the issuer of*not an authority");
    }
    let last = ("basicConstraints=CA:TRUE,pathlen:0", "");
    cases.chain(&[ca, last, ca, here], "at most 0 intermediate");

    let unfit = format!("{CA} keyUsage=digitalSignature");
    let marked = format!("{HERE} {CA}");
    for server in [(&*marked, ""), (HERE, "-sha512"), (HERE, P521)] {
        cases.chain(&[ca, (&unfit, ""), server], "lacks keyCertSign");
    }
    cases.below(
        "extendedKeyUsage=clientAuth",
        "",
        "the issuer of*serverAuth",
    );
    cases.below("", " extendedKeyUsage=clientAuth", "lacks serverAuth");
    let client = format!("{HERE} extendedKeyUsage=clientAuth");
    cases.chain(&[(&client, "")], "lacks serverAuth");
    let marked_client = format!("{client} {CA}");
    cases.chain(&[ca, (&marked_client, "")], "lacks serverAuth");
    cases.chain(&[(&marked_client, P521)], "lacks serverAuth");
    cases.chain(&[(&marked_client, PAST)], "expired at 2");
    cases.renewed(&marked, "unknown authority");

    for (constraint, name, expected) in [
        ("permitted;IP:10.0.0.0/255.0.0.0", "", "not allow an IP"),
        ("excluded;IP:127.0.0.0/255.0.0.0", "", "not allow an IP"),
        ("permitted;DNS:a.test", ",DNS:ba.test", "not allow a DNS"),
        ("excluded;DNS:a.test", ",DNS:*.test", "not allow a DNS"),
        ("excluded;DNS:a.test", ",DNS:ü.test", "not allow a DNS"),
        ("excluded;email:a.test", ",email:ü@b.test", "an email"),
        (
            "excluded;IP:10.0.0.0/255.0.0.0",
            ",IP:::ffff:10.0.0.1",
            "an IP",
        ),
        (
            "critical,permitted;RID:1.2.3",
            ",RID:1.2.4",
            "another name that breaks",
        ),
        (
            "permitted;URI:a.test",
            ",URI:x://b.test",
            "a URI*name constraints",
        ),
        ("permitted;email:a.test", ",email:a@b.test", "an email"),
        ("critical,permitted;dirName:dn", "", "extension (2.5.29.30)"),
    ] {
        cases.below(&format!("nameConstraints={constraint}"), name, expected);
    }
    let limited = format!("{CA} nameConstraints=permitted;IP:10.0.0.0/255.0.0.0");
    cases.chain(&[(&limited, ""), ca, here], "2 steps above*not allow an IP");
    let limited = format!("{CA} nameConstraints=critical,permitted;dirName:dn");
    cases.chain(&[(&limited, ""), here], "the issuer of*(2.5.29.30)");

    cases.below("", " 1.2.3=critical,DER:0500", "critical extension (1.2.3)");
    cases.below("1.2.3=critical,DER:0500", "", "the issuer of*(1.2.3)");
    for (authority, server) in [
        ("1.2.3", ""),
        ("1.2.3", " certificatePolicies=1.2.4"),
        (
            "1.2.3 policyMappings=1.2.3:1.2.4",
            " certificatePolicies=1.2.3",
        ),
        (
            "1.2.3 inhibitAnyPolicy=0",
            " certificatePolicies=2.5.29.32.0",
        ),
    ] {
        let authority =
            format!("policyConstraints=requireExplicitPolicy:0 certificatePolicies={authority}");
        cases.below(&authority, server, "lacks a certificate policy");
    }

    cases.chain(&[ca, (HERE, "-sha1")], "\"the server's*signed with SHA-1");
    cases.chain(
        &[ca, (CA, "-sha1"), here],
        "the issuer of*signed with SHA-1",
    );
    cases.chain(&[(CA, RSA1024), (HERE, "-md5")], "signed with MD5");
    cases.chain(
        &[ca, (HERE, "-sha224")],
        "an algorithm that is not supported",
    );
    cases.chain(
        &[(CA, "-newkey rsa:768"), here],
        "the issuer of*RSA of 1024",
    );
    for (key, hash) in [("", ""), ("", "-sha512"), (P521, ""), (RSA1024, "")] {
        let chain = cases.issue(&[(CA, key), (HERE, hash)]);
        let keys = format!("ca_file: {}.pem", cases.issue(&[(CA, key)])[0]);
        cases.serve(&chain, "", &keys, "BadSignature");
    }
    // The server sends its own root, which is not trusted for that.
    let chain = [vec![String::new()], cases.issue(&[ca, here])].concat();
    cases.serve(&chain, "", "ca_file: ca.pem", "unknown authority");
    let damaged = cases.pem("ca") + &cases.pem(&chain[1]).replacen("MII", "!", 1);
    cases.site.write("damaged.pem", &damaged);
    let expected = "unknown authority*damaged certificates in the CA file: 1";
    cases.serve(&chain, "", "ca_file: damaged.pem", expected);
    cases.check();
}

#[test]
fn client_keys_and_protocols_work_or_say_what_is_not_supported() {
    let Some(mut cases) = Cases::new() else {
        return;
    };
    let server = ["server".to_owned()];
    let trusting = "ca_file: ca.pem";
    for (key, form) in [
        ("", "ec -no_public"),
        (P384, "ec -no_public"),
        (P521, "ec -no_public"),
        (P521, "pkey"),
        ("-newkey rsa:2048", "rsa -traditional"),
    ] {
        let name = cases.issue(&[(CA, key)]).remove(0);
        cases.run(&format!("openssl {form} -in {name}.key -out {name}.1"));
        // For an EC key without its public point, this is the form that `keytool` writes.
        cases.run(&format!("openssl pkey -in {name}.1 -out {name}.2"));
        for (file, version) in [(1, TLS12), (2, "")] {
            let nginx =
                format!("ssl_verify_client on; ssl_client_certificate {name}.pem; {version}");
            let keys = format!("{trusting}, cert_file: {name}.pem, key_file: {name}.{file}");
            cases.serve(&server, &nginx, &keys, UP);
        }
        let keys = format!("{trusting}, cert_file: client.pem, key_file: {name}.2");
        cases.serve(&server, "", &keys, "is not the key of");
    }
    let small = cases.issue(&[(CA, RSA1024)]).remove(0);
    cases.run(&format!(
        "openssl rsa -traditional -in {small}.key -out {small}.1"
    ));
    for file in ["key", "1"] {
        let keys = format!("{trusting}, cert_file: {small}.pem, key_file: {small}.{file}");
        cases.serve(
            &server,
            "",
            &keys,
            "has 1024 bits*below 2048 bits is refused",
        );
    }
    cases.run("openssl pkey -in client.key -aes128 -passout pass:hush -out locked.key");
    let keys = format!("{trusting}, cert_file: client.pem, key_file: locked.key");
    cases.serve(&server, "", &keys, "locked.key*is encrypted");

    let large = cases.issue(&[(HERE, P521)]);
    for version in ["", TLS12] {
        let nginx = format!("ssl_ecdh_curve secp521r1; {version}");
        cases.serve(&large, &nginx, "insecure_skip_verify: true", UP);
    }
    let old = "ssl_protocols TLSv1 TLSv1.1;";
    cases.serve(&server, old, trusting, "before 1.2 are not supported");
    let cbc = format!("{TLS12} ssl_ciphers ECDHE-ECDSA-AES128-SHA;");
    cases.serve(&server, &cbc, trusting, "none of the cipher suites*CBC");
    cases.below("", &names(3000), "exceed 64 KiB");
    let strict = free_address();
    cases.site.serve(&format!(
        "openssl s_server -quiet -www -accept {strict} -cert server.pem -key server.key -tls1_2 \
         -Verify 1"
    ));
    let expected = "\"the server requires a client certificate";
    cases.site.job(strict, &[super::site::TLS], expected);
    cases.check();
}
