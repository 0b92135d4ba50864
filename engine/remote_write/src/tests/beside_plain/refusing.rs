//! Checks that a refusal holds up only its own samples, and costs few requests.
//!
//! Every good sample must arrive, at most a minute later than from the plain sender. Once a refusal
//! has ended, its samples must arrive too: all of them if its status asked for a retry, and else
//! those from a minute later on. While it lasts, it may add five times the plain sender's requests.
//!
//! The receiver has outages, latency and random errors, but no limits of rate, size or bandwidth.

use super::plain::Plain;
use super::real::Real;
use super::receiver::{Behaviour, Network};
use super::refusal::{Content, Refusal};
use super::{World, for_seeds};
use crate::Message;
use crate::tests::bench::Rng;

const LATER_MS_MAX: u64 = 60_000;
/// Requests are counted from this long after the outage on, and for this long.
const SETTLED_MS: u64 = 120_000;
const COUNTED_MS: u64 = 180_000;

fn add_refusal(world: &mut World) {
    let rng = &mut Rng(world.seed ^ 0x5eed);
    world.is_otlp = world.message == Message::V1 && rng.chance(40);
    let refusal = Refusal::new(rng, world);
    if let Content::Age(age_ms) = refusal.content {
        world.outage.time_ms.end += age_ms;
    }
    world
        .behaviours
        .iter_mut()
        .for_each(Behaviour::remove_limits);
    world.scraping_ms = world.outage.time_ms.end + SETTLED_MS + COUNTED_MS;
    world.refusal = Some(refusal);
}

fn check_samples(
    world: &World,
    refusal: &Refusal,
    real: &Network<'_>,
    plain: &Network<'_>,
) -> Result<(), String> {
    let outage_ms = &world.outage.time_ms;
    let back_ms = plain
        .arrivals_ms
        .iter()
        .flatten()
        .filter(|at_ms| **at_ms >= outage_ms.end)
        .min();
    let (is_final, mut in_time) = (refusal.is_final(), Ok(()));
    for (sample, (real_ms, plain_ms)) in (0..).zip(real.arrivals_ms.iter().zip(&plain.arrivals_ms))
    {
        let scraped_ms = world.scraped_ms(sample);
        // If an outage falls into that minute, it begins anew when the plain sender is back.
        let due_ms = plain_ms.and_then(|at_ms| match at_ms + LATER_MS_MAX > outage_ms.start {
            true => Some(at_ms.max(*back_ms?) + LATER_MS_MAX),
            false => Some(at_ms + LATER_MS_MAX),
        });
        let is_good = match refusal.content {
            Content::Age(_) => due_ms.is_some_and(|at_ms| !refusal.hits(world, sample, at_ms)),
            // Nothing of its own series may overtake a sample that may yet be taken.
            Content::OneSample(series) if !is_final => sample % world.series != series,
            _ => !refusal.hits(world, sample, refusal.time_ms.start),
        };
        let end_ms = refusal.time_ms.end;
        let is_owed =
            is_good || (end_ms < u64::MAX && (!is_final || scraped_ms > end_ms + LATER_MS_MAX));
        let is_late = is_good && due_ms.is_some() && *real_ms > due_ms;
        let complaint = |what: &str| {
            let target = world.target_of(sample);
            Err(format!(
                "{what}: sample {sample} of target {target} from {scraped_ms} came at {real_ms:?} against {plain_ms:?}"
            ))
        };
        if is_owed && real_ms.is_none() {
            return complaint("missing");
        } else if is_late && in_time.is_ok() {
            // A late sample must not hide one that is missing.
            in_time = complaint("late");
        }
    }
    in_time
}

fn check(world: &mut World) -> Result<(), String> {
    let counted_ms = world.scraping_ms - COUNTED_MS..world.scraping_ms;
    let requests = |network: &Network<'_>| {
        network
            .requests_ms
            .iter()
            .filter(|at_ms| counted_ms.contains(at_ms))
            .count()
    };
    let (real, plain) = (
        world.play(&mut Real::new(world)),
        world.play(&mut Plain::new(world, true)),
    );
    let refusal = world.refusal.as_ref().unwrap();
    check_samples(world, refusal, &real, &plain)?;
    let (real, plain) = (requests(&real), requests(&plain));
    if real <= 5 * plain || refusal.time_ms.end < u64::MAX {
        return Ok(());
    }
    // Each shard has requests of its own, and a stalled plain sender has none for good samples.
    let refusal = world.refusal.take();
    let usual = requests(&world.play(&mut Real::new(world)));
    let plain = plain.max(requests(&world.play(&mut Plain::new(world, true))));
    world.refusal = refusal;
    match real <= usual + 5 * plain {
        true => Ok(()),
        false => Err(format!(
            "costly: {real} requests instead of {usual}, against {plain}"
        )),
    }
}

#[test]
fn a_refusal_holds_up_only_its_own_samples() {
    for_seeds(1, 100, |mut world| {
        add_refusal(&mut world);
        check(&mut world).map_err(|complaint| format!("{complaint}: {world:?}"))
    });
}

#[test]
fn a_refusal_holds_up_no_other_pushed_samples() {
    for_seeds(5, 200, |mut world| {
        world.is_pushed = true;
        add_refusal(&mut world);
        let real = world.play(&mut Real::new(&world));
        let plain = world.play(&mut Plain::new(&world, true));
        check_samples(&world, world.refusal.as_ref().unwrap(), &real, &plain)
    });
}

/// Each of these seeds has a rare coincidence.
#[test]
fn rare_refusals_hold_up_only_their_own_samples() {
    for (seed, what) in [
        (183, "the window ends just before an accepted sample"),
        (269, "2.0 gets 500, and a metric 429"),
        (343, "the rest of two scrapes is stored"),
        (797, "random errors come between the refusals"),
        (1_174, "an outage begins during a search"),
        (1_412, "a backlog has queued up behind searches"),
        (2_567, "only the failing series is left of a scrape"),
        (2_584, "the outage has the refusal's status"),
        (3_502, "several targets are aside together"),
        (4_216, "zstd fails while all samples are too old"),
        (5_491, "other targets have spent the credit"),
        (6_285, "2.0 gets 400, and 1.0 a random error"),
        (6_823, "suspects cannot be blamed after a deferral"),
        (100_578, "requests could keep pace with the window's end"),
        (101_904, "2.0 gets 400, and all series of a shard 500"),
        (103_624, "gauges have failed along with counters"),
        (104_800, "the backlog is read during a search"),
        (107_360, "deferred series also get random errors"),
        (109_934, "all witnesses are of the refused kind"),
        (119_795, "an outage is over after one timeout"),
        (121_897, "a sound target is aside with a refused one"),
        (123_676, "the rest of many targets is stored"),
        (501_090, "the outage ends before zstd is tried"),
        (605_759, "a sample is 15 requests away from being too old"),
        (701_090, "a large target has minutes that are too old"),
        (800_111, "zstd gets 429 while samples become too old"),
        (800_658, "a shard has nothing but one old timestamp"),
        (801_342, "a whole target fails, first for its counters"),
        (811_664, "four shards search in vain"),
        (812_002, "the last series of a payload is a counter"),
        (812_142, "the rest of many deferred records is stored"),
        (814_279, "refusals would leave one request in flight"),
        (816_648, "2.0 gets 400, and one series 429"),
        (41_100_630, "a scrape fills just over half a request"),
        (41_101_043, "2.0 stops working while all is too old"),
        (41_101_061, "a quarter of each scrape is read again"),
        (83_118_388, "only a larger request came before the canary"),
        (211_075_430, "2.0 is tried again, and is ignored with 204"),
    ] {
        let mut world = World::new(seed);
        add_refusal(&mut world);
        assert_eq!(check(&mut world), Ok(()), "{what}");
    }
}
