//! Formats the cluster API's responses for a terminal.

use crate::text::{Text, ago, or_dash};
use ringscrape_api::cluster::fitness::FitnessView;
use ringscrape_api::cluster::{
    ClusterView, MemberState, MemberView, OwnerView, OwnersView, TargetsView, WhatIfView,
};

/// Formats the output of `ringscrape cluster status`.
pub(super) fn status(out: &mut Text, view: &ClusterView, fitness: &FitnessView) {
    if view.enabled {
        let name = match view.name.as_str() {
            "" => "(unnamed)".to_owned(),
            name => name.to_owned(),
        };
        let founded = view.founded_ms.map_or("not joined yet".to_owned(), |ms| {
            format!("bootstrapped {}", ago(ms, view.now_ms))
        });
        writeln!(
            out,
            "cluster {name}, {founded}, as {} sees it",
            view.this_node
        );
    } else {
        writeln!(out, "{} runs without a cluster", view.this_node);
    }
    for incident in fitness.incidents(view) {
        let mark = if incident.is_warning { "warning:" } else { "!" };
        writeln!(out, "{mark} {}", incident.title);
        for detail in &incident.details {
            writeln!(out, "    {detail}");
        }
        writeln!(
            out,
            "  {} See /runbooks#{}",
            incident.advice, incident.runbook
        );
    }
    if !view.waits_for.is_empty() {
        writeln!(out, "{} waits for {}", view.this_node, view.waits_for);
    }
    writeln!(out);
    let rows = view
        .members
        .iter()
        .map(|member| member_row(view, member, fitness));
    let head = "NODE, STATE, >SHARE, >TARGETS, >SAMPLES/S, >WEIGHT, ZONE, LAST SEEN, CLOCK, \
                NEXT CHANGE, ADDRESS";
    out.table(head, rows);
    fitness_table(out, fitness);
    let unowned = match unscraped(view) {
        0 => String::new(),
        count => format!(", {count} of them scraped by nobody"),
    };
    writeln!(out);
    writeln!(out, "{} targets{unowned}", view.targets);
    if !view.moves.is_empty() {
        writeln!(out);
        writeln!(out, "changes in the last hour:");
        let rows = view.moves.iter().map(|move_view| {
            let flows: Vec<String> = move_view
                .flows
                .iter()
                .map(|flow| {
                    let from = or_nobody(&flow.from);
                    let to = or_nobody(&flow.to);
                    format!("{from} -> {to}: {}", flow.targets)
                })
                .collect();
            vec![
                ago(move_view.at_ms, view.now_ms),
                causes(&move_view.cause),
                move_view.nodes.join(", "),
                move_view.targets.to_string(),
                flows.join("; "),
            ]
        });
        out.table("WHEN, WHAT, NODES, >MOVED, FROM -> TO", rows);
    }
    warnings(out, &view.warnings);
}

/// Expands the one-word causes of a change that are not self-explanatory, as the page `/cluster`
/// does.
fn causes(words: &str) -> String {
    let phrases = words.split(", ").map(|word| match word {
        "jobs" => "changed jobs",
        "heavy" => "levelling by samples",
        "weight" => "a new weight",
        other => other,
    });
    Vec::from_iter(phrases).join(", ")
}

fn fitness_table(out: &mut Text, fitness: &FitnessView) {
    if fitness.nodes.is_empty() {
        return;
    }
    writeln!(out);
    let rows = fitness.nodes.iter().map(|node| {
        let state = match (node.is_unfit, node.problems.is_empty()) {
            (true, _) => "unfit",
            (false, false) => "fit, see above",
            (false, true) => "fit",
        };
        vec![
            node.name.clone(),
            state.to_owned(),
            format!("{:.1}s", node.lag_ms as f64 / 1e3),
            node.backlog_samples.to_string(),
            node.targets_down.to_string(),
            or_dash(Some(node.adopted_logs.join(", "))),
        ]
    });
    out.table("NODE, FITNESS, >LAG, >UNSENT, >DOWN, SENDS WAL OF", rows);
}

/// The number of targets that are not scraped. For nodes of release 0.1.0, this includes only the
/// targets without an owner.
fn unscraped(view: &ClusterView) -> u64 {
    view.targets_unscraped.max(view.targets_unowned)
}

fn member_row(view: &ClusterView, member: &MemberView, fitness: &FitnessView) -> Vec<String> {
    let is_unfit = fitness
        .nodes
        .iter()
        .any(|node| node.is_unfit && node.name == member.name);
    let state = match member.state {
        MemberState::Terminating if is_unfit => "unfit",
        state => state.as_str(),
    };
    let next = member.next_change.as_ref().map(|next| {
        let change = format!("{} {}", causes(&next.what), ago(next.at_ms, view.now_ms));
        match next.is_agreed {
            true => change,
            false => change + ", not agreed yet",
        }
    });
    let heard_ms = member.last_contact_ms.filter(|_| !member.is_self);
    vec![
        format!("{}{}", member.name, if member.is_self { " *" } else { "" }),
        state.to_owned(),
        format!("{:.1} %", member.ring_share * 100.0),
        member.targets.to_string(),
        or_dash(member.samples_per_second.map(|rate| format!("{rate:.0}"))),
        member.weight.to_string(),
        or_dash(Some(&member.zone)),
        or_dash(heard_ms.map(|ms| ago(ms, view.now_ms))),
        or_dash(member.clock_skew_ms.map(|ms| format!("{ms:+} ms"))),
        or_dash(next),
        or_dash(Some(&member.http_address)),
    ]
}

/// Formats the output of `ringscrape cluster owner`.
pub(super) fn owners(out: &mut Text, view: &OwnersView) {
    for (index, owner_view) in view.owners.iter().enumerate() {
        if index > 0 {
            writeln!(out);
        }
        owner(out, view, owner_view);
    }
    let more = view.matched.saturating_sub(view.owners.len() as u64);
    if more > 0 {
        writeln!(out);
        writeln!(out, "{more} more targets match; be more specific");
    }
}

fn owner(out: &mut Text, view: &OwnersView, owner_view: &OwnerView) {
    writeln!(
        out,
        "{} (job {}, key {})",
        owner_view.url, owner_view.job, owner_view.key
    );
    writeln!(out, "  owner    {}", or_nobody(&owner_view.owner));
    writeln!(out, "  why      {}", owner_view.why);
    let since = match owner_view.since_ms {
        Some(ms) => format!(
            "{}, before that {}",
            ago(ms, view.now_ms),
            or_nobody(&owner_view.before)
        ),
        None => "as long as this node remembers".to_owned(),
    };
    writeln!(out, "  since    {since}");
    let next = match &owner_view.next {
        Some(next) => {
            let from = ago(next.from_ms, view.now_ms);
            format!("{} {from}", or_nobody(&next.owner))
        }
        None => "no move is scheduled".to_owned(),
    };
    writeln!(out, "  next     {next}");
    if let Some(without) = &owner_view.without {
        let owner = or_nobody(&without.owner);
        writeln!(out, "  without  {}: {owner}", without.node);
    }
}

/// Formats the output of `ringscrape cluster what-if`.
pub(super) fn what_if(out: &mut Text, view: &WhatIfView) {
    writeln!(
        out,
        "if {} left, {} of {} targets would move, and {} would not be scraped",
        view.leave, view.moved, view.targets, view.unowned
    );
    writeln!(out);
    let rows = view.nodes.iter().map(|node| {
        vec![
            node.name.clone(),
            node.before.to_string(),
            node.after.to_string(),
            format!("{:+}", i128::from(node.after) - i128::from(node.before)),
        ]
    });
    out.table("NODE, >NOW, >THEN, >DIFFERENCE", rows);
}

/// The message that `ringscrape cluster drain` prints.
pub(super) fn drained(is_undone: bool) -> &'static str {
    match is_undone {
        false => {
            "draining: the other nodes will take over once they agree on a time; follow it with \
             `ringscrape cluster status`, or revert it with --undo\n"
        }
        true => "the node will take targets again once the cluster agrees on a time\n",
    }
}

/// Formats the output of `ringscrape cluster targets`.
pub(super) fn targets(out: &mut Text, view: &TargetsView) {
    let rows = view.targets.iter().map(|target| {
        let health = target.health.as_ref();
        let mut owner = or_nobody(&target.owner).to_owned();
        if let Some(next) = &target.next {
            owner += &format!(" -> {}", or_nobody(&next.owner));
        }
        let last = health.and_then(|health| health.last_scrape_ms);
        let error = health.filter(|health| health.health == "down");
        vec![
            target.job.clone(),
            owner,
            or_dash(health.map(|health| health.health.clone())),
            or_dash(last.map(|ms| ago(ms, view.now_ms))),
            target.url.clone(),
            error.map_or(String::new(), |health| health.last_error.clone()),
        ]
    });
    out.table("JOB, OWNER, HEALTH, LAST SCRAPE, URL, ERROR", rows);
    let last = view.offset + view.targets.len() as u64;
    let first = last.min(view.offset.saturating_add(1));
    writeln!(out);
    writeln!(
        out,
        "{first} to {last} of {} ({} in all)",
        view.matched, view.total
    );
    warnings(out, &view.warnings);
}

fn warnings(out: &mut Text, warnings: &[String]) {
    for warning in warnings {
        writeln!(out, "! {warning}");
    }
}

fn or_nobody(name: &Option<String>) -> &str {
    name.as_deref().unwrap_or("nobody")
}

#[cfg(test)]
mod tests;
