//! Decides whether two subschemas are equal, including everything that they refer to.

use std::collections::BTreeMap;

use super::Result;
use crate::schema::Budget;
use crate::schema::json_schema::model::{Argument, Node, NodeId, Subschema};
use crate::schema::json_schema::value::text_cost;

type Pair = (NodeId, NodeId);

/// The memory that reaching a pair can take: its result, its list of parents, and its places in the two stacks.
const PAIR_BYTES: usize = 192;

/// The pairs of nodes from two models that have been compared, and whether they are equal.
#[derive(Default)]
pub(super) struct Equality(BTreeMap<Pair, bool>);

impl Equality {
    /// Visits each reachable pair once, and then passes differences on to the pairs that contain them. This needs no
    /// recursion, so it works for cycles and for chains of any length.
    pub(super) fn check(&mut self, left: Subschema<'_>, right: Subschema<'_>, budget: &mut Budget) -> Result<bool> {
        let mut unvisited = vec![(left.id, right.id)];
        let mut different = Vec::new();
        let mut parents = BTreeMap::<Pair, Vec<Pair>>::new();
        while let Some(pair) = unvisited.pop() {
            if let Some(is_equal) = self.0.get(&pair) {
                different.extend((!is_equal).then_some(pair));
                continue;
            }
            let nodes = (left.at(pair.0).node(), right.at(pair.1).node());
            budget.spend(size(nodes.0))?;
            let children = pair_children(nodes.0, nodes.1);
            budget.spend_on_memory(children.as_ref().map_or(0, Vec::len) * PAIR_BYTES)?;
            self.0.insert(pair, children.is_some());
            different.extend(children.is_none().then_some(pair));
            for child in children.into_iter().flatten().map(|child| (left.at(child.0).id, right.at(child.1).id)) {
                parents.entry(child).or_default().push(pair);
                unvisited.push(child);
            }
        }
        while let Some(pair) = different.pop() {
            self.0.insert(pair, false);
            different.extend(parents.remove(&pair).into_iter().flatten());
        }
        Ok(self.0[&(left.id, right.id)])
    }
}

/// Returns the corresponding subschemas of two nodes, or `None` if the nodes differ in anything else.
fn pair_children(left: &Node, right: &Node) -> Option<Vec<Pair>> {
    let shape = |node: &Node| (node.kind, node.types, node.children.len(), node.keywords.len());
    if shape(left) != shape(right) {
        return None;
    }
    let mut pairs: Vec<_> = left.children.iter().zip(&right.children).collect();
    for (left, right) in left.keywords.iter().zip(&right.keywords) {
        match (&left.1, &right.1) {
            _ if left.0 != right.0 => return None,
            (Argument::Schema(left), Argument::Schema(right)) => pairs.push((left, right)),
            (Argument::List(left), Argument::List(right)) if left.len() == right.len() => {
                pairs.extend(left.iter().zip(right));
            }
            (Argument::Map(left), Argument::Map(right)) if left.keys().eq(right.keys()) => {
                pairs.extend(left.values().zip(right.values()));
            }
            (left, right) if left == right => {}
            _ => return None,
        }
    }
    Some(pairs.into_iter().map(|(left, right)| (*left, *right)).collect())
}

/// Returns the steps to charge for one pass over a node.
pub(super) fn size(node: &Node) -> usize {
    let arguments = node.keywords.iter().map(|(_, argument)| match argument {
        Argument::Flag | Argument::Number(_) | Argument::Schema(_) => 1,
        Argument::Pattern(pattern) => text_cost(pattern),
        Argument::Names(names) => names.iter().map(|name| text_cost(name)).sum(),
        Argument::Values(values) => values.keys().map(|text| 1 + text.len() / 16).sum(),
        Argument::List(list) => list.len(),
        Argument::Map(map) => map.keys().map(|name| text_cost(name)).sum(),
    });
    1 + node.children.len() + arguments.sum::<usize>()
}
