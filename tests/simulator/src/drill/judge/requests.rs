//! Checks that a large cluster keeps to its budgets of requests, and that it becomes quiet again.

use super::Rule;
use crate::drill::{Drill, now};

impl Drill {
    pub(super) fn check_requests(&mut self) {
        let mut ending = self
            .budgets
            .iter()
            .filter(|budget| budget.until_ms == self.now_ms);
        let Some(budget) = ending.next().copied() else {
            return;
        };
        let counts = std::mem::replace(&mut self.requests, vec![0; self.nodes.len()]);
        for (id, count) in counts.iter().enumerate() {
            if *count > budget.requests_max {
                self.watch
                    .add(Rule::TooManyRequests, (id, self.now_ms), None);
            }
        }
        self.watch.costs.push(format!(
            "{}: {} requests a node, at most {} of {}",
            budget.part,
            counts.iter().sum::<usize>() / counts.len(),
            counts.iter().max().unwrap_or(&0),
            budget.requests_max,
        ));
        if self.now_ms == self.long.until_ms {
            for (id, node) in self.nodes.iter().enumerate() {
                if node.is_up() && !node.custody.awaited_nodes(0, now(self.now_ms)).is_empty() {
                    self.watch.add(Rule::FenceLeft, (id, self.now_ms), None);
                }
            }
        }
    }
}
