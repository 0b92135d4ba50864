//! Tests that the judge objects to each drop that the responses do not justify.

use super::super::receiver::Network;
use super::super::{Sample, World, complaint_of};
use super::Judge;
use crate::Compression::{self, Snappy, Zstd};
use crate::internal::{Form, OutgoingRequest, SampleAccounts};
use crate::tests::bench::status;
use crate::{Request, RequestId};

/// One request's samples and compression, and the status of its response.
type Attempt = (&'static [Sample], Compression, u16);

/// An accepted request, which shows that the receiver works.
const EVIDENCE: Attempt = (&[], Snappy, 204);

fn refused(compression: Compression, code: u16) -> Attempt {
    (&[0], compression, code)
}

/// What the judge says if the last of these attempts, a second apart, drops its sample.
fn complaint(attempts: &[Attempt]) -> Option<String> {
    let world = World {
        tenants: None,
        ..World::new(0)
    };
    complaint_of(|| {
        let network = Network::new(&world);
        let mut judge = Judge::new(&world);
        judge.logged(0..1, Default::default());
        for (number, &(samples, compression, code)) in (0..).zip(attempts) {
            let id = RequestId(number);
            let request = Request {
                id,
                body: Default::default(),
                form: Form::v1(compression),
                attempt: 0,
                samples: samples.len() as u32,
                is_form_known: true,
            };
            let outgoing = OutgoingRequest {
                tenant: None,
                is_isolated_failure: false,
                request,
            };
            let books = SampleAccounts {
                lost: u64::from(number + 1 == attempts.len() as u64),
                ..SampleAccounts::default()
            };
            let now_ms = number * 1_000;
            judge.sent(&outgoing, samples, now_ms);
            judge.responded(id, &status(code, "no"), books, &network, now_ms);
        }
    })
}

#[test]
fn a_drop_needs_a_refusal_and_evidence() {
    let refusal = refused(Snappy, 400);
    assert_eq!(complaint(&[refusal, EVIDENCE, refusal]), None);
    assert_eq!(
        complaint(&[EVIDENCE, refusal, refusal]).unwrap(),
        "dropped without evidence"
    );
    assert_eq!(
        complaint(&[refusal, EVIDENCE, refused(Snappy, 503)]).unwrap(),
        "503 has dropped samples"
    );
}

#[test]
fn only_an_earlier_refusal_of_the_samples_excuses_a_firewalls_status_to_zstd() {
    let first = refused(Snappy, 400);
    let last = refused(Zstd, 403);
    assert_eq!(complaint(&[first, EVIDENCE, last]), None);
    assert_eq!(
        complaint(&[first, last]).unwrap(),
        "dropped without evidence"
    );
    for attempts in [
        [refused(Snappy, 403), EVIDENCE, last],
        [refused(Zstd, 400), EVIDENCE, last],
        [refused(Zstd, 400), EVIDENCE, refused(Snappy, 403)],
    ] {
        assert_eq!(
            complaint(&attempts).unwrap(),
            "a firewall is believed early"
        );
    }
}
