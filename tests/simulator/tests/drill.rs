//! Runs the first seeds of the simulated drill. `cargo xtask test --deep` runs others.

use clap::ValueEnum;
use ringscrape_simulator::drill::{self, Outcome, Scenario, Size, Verdict};

/// The same as in the simulator's program, for the same gain.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs all `seeds`, and then reports each that has broken a rule.
fn all_pass(run: fn(u64, bool) -> Outcome, seeds: impl IntoIterator<Item = u64>) -> Vec<Outcome> {
    let outcomes = Vec::from_iter(seeds.into_iter().map(|seed| run(seed, false)));
    let failed = outcomes
        .iter()
        .filter(|outcome| outcome.verdict() != Verdict::Passed);
    let report = String::from_iter(failed.map(Outcome::to_string));
    assert!(report.is_empty(), "{report}");
    outcomes
}

/// Two seeds in which a WAL moves while a node is away, two in which a node that cannot send is
/// reloaded, and one with a reload between two requests. In 20674, a node resumes just after a
/// takeover, with targets that are about to move. In 1221, a job's old settings return briefly.
/// In 194, a node takes itself for the first owner, and another begins sooner.
const RARE: &[u64] = &[
    194, 5761, 6014, 995, 1345, 7024, 20674, 1221,
    11000034,  // A node is killed just after its WAL has been adopted.
    11000657,  // A node leaves with the last scrapes of targets that it has not found.
    11000715,  // A new node is the first owner after all have stopped in an outage.
    12000890,  // A node resumes just as its peers take over, and both count missed slots.
    44457673,  // The same, and the peer hands the targets back.
    83117840,  // A disk with staleness markers is thrown away while all peers are stopping.
    12001298,  // A target is removed while its node is paused.
    12001423,  // New labels hold for a moment, in which their owner has found nothing.
    20002099,  // A node is removed while all are stopped with their backlogs.
    30009222,  // A new node bootstraps the cluster in an outage, before the killed ones return.
    30012198,  // The same, while only some requests fail.
    163544348, // Two nodes take a target over in an outage, and one makes up for a missed slot.
    188568850, // A removed target is lent to one node twice, and moves on.
    218985899, // A restarted node hands over an old scrape, and the last owner hands over none.
    42012783,  // A restarted node hands over an old scrape whose next slot was its own.
    218985918, // Labels change three times in four seconds, while their nodes leave.
    233528390, // A restarted node that cannot reach its targets finds them minutes later.
    245318201, // A node is killed just after it has adopted a WAL, which both then send.
    102495721, // A node crashes again and again while its disk is full.
    86500682,  // A node resumes just before the next owner's first slot.
    86500650,  // New labels hold for a moment, and their only scrape is lost in a crash.
    102495372, // A late fence replaces a queue just after a tenant has sent its backlog.
    56107687,  // A loan ends before the borrower's discovery has found the target.
    226160558, // A WAL moves after its full disk has taken the records that others wait for.
    226161366, // All others restart while a killed node waits to rejoin.
    630000309, // New labels hold for a moment, in which their owner crashes before it scrapes.
    260418620, // A sick node is slow to leave, while all its peers restart.
    124437666, // Two nodes take a target over without an outage, and one makes up for a slot.
];

const RARE_SHAPED: &[u64] = &[
    167345921, // A paused node's results are late targets, and its peers have markers for them.
    167346798, // The same during a reload.
    86500394,  // A target is removed between its last scrape and its handover.
    77001507,  // All stop, and one disk has space again just too late for the checkpoint.
    7101384,   // A promise of inputs comes back to the node that has made it.
    1077, // Two clusters are bootstrapped after a restart of all nodes, and scrape one slot each.
    285,  // A removed target with timestamps of its own is revived on another node.
    621,  // A node that keeps crashing hands over targets that it has not scraped again.
    990,  // It reads the first scrape of a target from its WAL.
    1655, // An old series shows again in a target that has come without a handover.
    1894, // The same after a restart of all nodes.
    645,  // All nodes are killed, and one never returns.
    1846, // All stop, and one never returns.
    44457566, // The first node with new labels finds no targets.
    500949, // A total goes on after its earlier results were lost with their adopter's disk.
    20302127, // A node resumes after a crash of which its disk has no trace.
    8321917, // All stop after a target has moved whose scrapes had failed.
    8322164, // A node is paused before its peers know that its join is agreed.
    4176, // All stop, and one cannot save its checkpoint.
    771,  // A node that joins ends the results of a paused one.
    1033, // The markers for a dead node wait in several tenants.
    2813, // A node is killed just after a handover.
    3143, // It has handed all its targets over.
    1139, // A sample that waits for `dedup_interval` passes through a third node.
    2550, // A handover is passed on by the node that then gets the target.
    4323, // A node hands over a target that it has had long before.
    7533, // A target's next owner changes during its handover.
    5380, // A node restarts twice, and has lost its targets the first time.
    2144, // A disk has space again, and records that the rules have read are rewritten.
    3510, // A paused node's late handover must not make downsampling send more.
    7906, // A node leaves while another restarts.
    8820, // A node leaves with a handover whose target it has not got.
    465,  // A target is removed during its handover.
    126,  // All stop, and the first that is back hands on targets whose inputs it still lacks.
    252,  // The next owner scrapes while the last ones are stopping.
    2947, // The next owners are agreed while the last one is stopping.
    3091, // All stop between a handover and the next scrape.
    4442, // All stop, and a target's first input appears meanwhile.
    6848, // A node is to hand over a target that it has kept, and that another scrapes.
    8338, // One of the last owners stops late, and gives up its disk.
    6,    // Series appear in targets with new labels.
    547,  // A handed-over target is ended without a scrape.
    7568, // A node that was killed as all stopped goes on with targets that others have kept.
    6524, // A node is killed while scrapes wait for their inputs.
    8333, // A node that was killed long before returns when all have stopped.
    11609, // So does a paused one.
    8168, // All are killed, and a new node is among the first to start.
    6098, // A job's old labels return after one slot, and handovers come back early or late.
    17477, // The only owner gives up its jobs before the next ones begin.
    20459, // A handed-over target is ended without a scrape, and revived much later.
    1393, // Targets with new labels move on while a node that has left is still being asked.
    1618, // A removed target is revived before its markers are due.
    20045, // A handover arrives just after its change of settings has been called off.
    7485, // A node whose last inputs have left closes several intervals at once.
    7587, // A node leaves just as a new target begins to wait.
    9507, // A node steps back while another restarts.
    4058, // A value that waits for `dedup_interval` is handed to a node that crashes.
    4701, // The second copy of a handover ends a target that is being removed.
    8710, // A handover is passed on just after the end of an interval.
    4549, // The only peer with the new labels has found no targets.
    6783, // A handover goes astray some time after a pause.
    8997, // All stop while a new target waits for a restarted node that has logged nothing.
    7000, // Some time after a kill, targets come back before their next owner has had a slot.
    6808478, // A target comes back to the node that gave its inputs to one that crashed.
    20000201, // A node is paused just as it gets its targets back after a restart.
    20000286, // A target is handed twice to a node that does not get it.
    20000988, // A removed target without markers has the value 0.
    20001069, // A removed target is ended while its previous owner scrapes it again.
    20001652, // After a restart of all, a node is late to find a target that another has had.
    20002099, // A node leaves for good just after a restart of all.
    23428622, // A new node begins while the last owners try to flush their backlogs.
    30004493, // An assignment of a kept target is called off.
    30018188, // The next owners have all left just before the last one.
    31001361, // A node leaves while it waits for promised inputs.
    31001965, // Two peers with the new labels have not found the targets.
    31003114, // Former labels return after the node that ended them has left.
    32002828, // Two clusters are bootstrapped, and merge at once.
    32004383, // A node revives a target of one that has left, and is killed 28 s later.
    34000026, // A node that has just resumed takes targets over, and gives them back.
    34000087, // A node is killed just after a restart of all.
    34001806, // A target is first scraped just after a leave, and its node is killed 11 s later.
    34001898, // All stop just after a takeover.
    35000611, // A target is given back in the millisecond of its scrape.
    35003389, // The last owner is the first to scrape a target.
    35005129, // A node returns from a crash just as all others stop.
    35005266, // A disk with a backlog is lost just after a restart.
    35008463, // A new node joins while the last owners are stopping.
    218985918, // Labels change three times in four seconds, while their nodes leave.
    234492728, // Two nodes send the same canary.
    234708552, // A node is killed just after its leave, and its peers get empty disks.
    265860550, // The first owner after a restart of all ends targets that others have kept.
    7300494, // A dead node's group shows again just before all nodes stop.
    7300676, // A node crashes alone, and again with all others before it scrapes.
    7408411, // Two clusters scrape one slot after a restart of all.
    7408913, // A last owner stops for good just as it is asked for inputs.
    8202983, // A last owner returns, and is paused before it has targets again.
    8507882, // Some time after a kill, all stop while a sum has no input.
    8509980, // The same, and its last input ends just before the stop.
    8601568, // A last owner without inputs has closed the interval in which it is asked.
    8602947, // A last owner returns, gets no targets, and leaves.
    44707541, // A node is killed just after a total's first result, and returns late.
    44458240, // A node closes an interval at its start, while a last owner runs without targets.
    125001018, // Results are late in one tenant, after their fence has opened for the others.
    245318424, // Two nodes scrape one slot, and only the refused scrape has a series.
    245318099, // A peer stops with a full disk between a first scrape and the request for inputs.
    21905726, // A node that has left ends its results, and so does a peer that has restarted.
    219404447, // A killed node is back with an empty disk before its results are marked stale.
    218892433, // A target is removed before its handover, and its next owner writes late markers.
    218891895, // A node steps back, is killed with all others, and never returns.
    219456165, // A target is new at a restart of all nodes, while one leaves for good.
    132814793, // Old labels return in a rollout, after their handover has expired.
    102169482, // A target without inputs fails on one node, moves on, and then gets a new series.
    52090520, // A sample with its own timestamp is in an open batch when all are killed.
    224251993, // A handover is forwarded by a node that does not know yet that it is the owner.
    224251252, // Old labels are about to return, and are withdrawn after their handover.
    600001235, // A node stops while a fence holds only markers that are dated ahead.
    610000178, // A node is paused while its results wait for the state of a revived target.
    610001015, // A node is killed while its results wait for a dead peer without targets.
    610000918, // A node stops with a full disk, which has space again before the process ends.
    620002500, // After a crash, a returned target's first known sample is a repeat.
    620003124, // A paused node's handover is forwarded to the owner of a slot that is long past.
    620003770, // A move is called off by a restart of all nodes, after its handover.
    620003563, // A target that a node has kept over a restart of all is handed back to it.
    620006022, // Targets pass through a leaving node, and are back before their next slots.
    620011993, // A node that has kept a target without inputs gets a handover without state.
    49402838, // A node gives out a mark, and is killed before its new segment reaches the disk.
    49402606, // A checkpoint has positions in memory, whose records are then written to disk.
    620018864, // A node resumes from a pause and stops, before it hears of a peer's return.
    78205300, // Late discovery brings a removed target back 30 ms before an interval ends.
    240128823, // A node is killed, and stops with all others before it has targets again.
    258860086, // A node stops, and its next run is killed after it has only skipped intervals.
    258860335, // A node misses a slot in its restart, and hands the target over at once.
    258862746, // A node leaves for good as all stop, and the last member has no jobs.
    258864842, // A node is killed after a full disk, before its rule is saved again.
    258865137, // A target is new at a restart of all nodes, some time after a kill.
    300003361, // A handover for a killed node reaches its next run, which has no timeline yet.
    55570334, // A new node hears all others stop, just before it becomes the first owner.
    184775056, // A node gets an empty disk, and is killed before its first results.
    184775272, // A new target moves before any scrape of it has succeeded.
    260418646, // A node leaves for good as all stop, with a removed target's last sample.
];

#[test]
fn overlapping_faults_break_no_rule() {
    for outcome in all_pass(drill::run, (1..=48).chain(RARE.iter().copied())) {
        assert!(outcome.records > 3_000, "{outcome}");
    }
}

#[test]
fn results_equal_a_plain_computation_from_the_scraped_samples() {
    all_pass(
        drill::run_shaped,
        (1..=24).chain(RARE_SHAPED.iter().copied()),
    );
}

#[test]
fn whatever_got_204_arrives() {
    // In the last two, peers join while a bootstrap node without targets is paused, and a node is
    // killed just after it has sent the short segments of a crash loop.
    all_pass(drill::run_pushed, (1..=24).chain([264036077, 157109671]));
}

const LONG: [u64; 6] = [
    2,   // One tenant fails, while probes succeed.
    3,   // A node returns late, and a peer has been replaced meanwhile.
    36,  // An adopted WAL waits for a dead node, and the adopter's own keeps step with it.
    53,  // Disks return under new names.
    103, // A WAL moves on the other side of a partition.
    331, // The receiver returns while WALs are being copied.
];

#[test]
fn long_outages_with_rollouts_break_no_rule() {
    all_pass(drill::run_long, LONG);
}

const RARE_LONG: &[u64] = &[
    321,       // A fence that has opened for the healthy tenants is adopted.
    323,       // A mark is asked for late, and `fresh_first` has paused records before it.
    1037,      // A lone node takes over while the majority waits for a slow copy.
    1100, // A lone node knows of failing tenants only from its peers, and gets its targets back.
    1142, // A backlog returns after the receiver, and later than retention allows.
    1154, // Retention deletes a tenant's records that wait at a fence.
    2012, // A node returns late, and its new records follow many that were overtaken.
    2064, // Only a peer can see that the receiver takes other tenants.
    3024, // A queue forgets a tenant just after its backlog has gone.
    3115, // An adopted WAL waits for a node that crashes.
    3164, // Responses get lost while a chain of WALs is sent.
    3318, // Only adopted WALs fail, and only the nodes' own ones succeed.
    3360, // A node returns from a partition, and a silent holder has given its WAL away.
    3390, // A late mark has records that keep step with those behind the fence.
    6806882, // A fence for an earlier time names a node that has given its WAL away since.
    6806961, // A starved node responds before it knows that it was declared dead.
    6808948, // Records that retention has deleted are still sent from memory.
    13000088, // A node leaves with three WALs just after the outage, and copying is slow.
    41099715, // Retention deletes records whose requests then end with their process.
    57202035, // Both sides of a partition write the same markers, and those of one expire.
    57202150, // A lone node takes over while the samples that waited for it are being copied.
    94753146, // The only node that makes requests for a failing tenant crashes.
    7000117, // New samples pause just before the outage ends.
    7000466, // A starved node responds before it knows that its targets have moved.
    7000760, // A node leaves without a record, between two owners of a target.
    7000788, // A WAL without records is waited for over an hour.
    7001037, // A handover comes just too late, from a node that then copies slowly.
    7001587, // A node behind a partition has no request for one failing tenant.
    7002591, // A starved node learns of its death only after 35 s.
    44706982, // A starved node is declared dead again before it is asked what is unacknowledged.
    7000020, // A target comes back just after a partition, with samples from before it.
    125001098, // A lone node takes over targets that wait for late ones at their owner.
    82412416, // A node returns after its fence has opened for a tenant that other fences hold.
    184774787, // A node takes over just after an outage in which all its samples were held back.
];

#[test]
#[ignore = "takes minutes; runs with --deep"]
fn rare_long_faults_break_no_rule() {
    all_pass(drill::run_long, RARE_LONG.iter().copied());
}

#[test]
fn forty_nodes_keep_their_budgets_of_requests() {
    let size = Size {
        nodes: 40,
        targets: 800,
    };
    for scenario in Scenario::value_variants() {
        let outcome = drill::run_large(1, size, *scenario, false);
        assert_eq!(
            outcome.verdict(),
            Verdict::Passed,
            "{scenario:?}: {outcome}"
        );
    }
}

#[test]
fn a_seed_decides_everything() {
    assert_eq!(drill::run(1, true), drill::run(1, true));
    assert_ne!(drill::run(1, true).records, drill::run(2, true).records);
}
