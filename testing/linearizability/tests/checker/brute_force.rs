//! Tries every subset of the unknown operations in every order that respects real time. It shares only the types with the
//! checker.

use linearizability::{Action, Operation, Outcome};

/// The history has one key.
pub(crate) fn is_linearizable(history: &[Operation]) -> bool {
    let certain = |operation: &&Operation| operation.outcome == Outcome::Ok && operation.returned.is_some();
    let mut certain: Vec<&Operation> = history.iter().filter(certain).collect();
    certain.extend(history.iter().filter(|operation| {
        operation.outcome == Outcome::Fail
            && operation.returned.is_some()
            && matches!(operation.action, Action::CasRefused { .. })
    }));
    let is_optional = |operation: &&Operation| {
        operation.outcome == Outcome::Unknown || (operation.outcome == Outcome::Ok && operation.returned.is_none())
    };
    let optional: Vec<Operation> = history.iter().filter(is_optional).map(without_return).collect();
    (0..1 << optional.len()).any(|subset| {
        let chosen = (0..optional.len()).filter(|index| subset >> index & 1 == 1).map(|index| &optional[index]);
        let operations: Vec<&Operation> = certain.iter().copied().chain(chosen).collect();
        place(&operations, &mut vec![false; operations.len()], None)
    })
}

/// The operation without a return and without a known result.
fn without_return(operation: &Operation) -> Operation {
    Operation { returned: None, outcome: Outcome::Unknown, ..operation.clone() }
}

/// Whether the remaining operations have an order that starts in this state.
fn place(operations: &[&Operation], placed: &mut Vec<bool>, state: Option<&str>) -> bool {
    if placed.iter().all(|placed| *placed) {
        return true;
    }
    for next in 0..operations.len() {
        let must_precede = |other: usize| operations[other].returned.is_some_and(|end| end < operations[next].call);
        if placed[next] || (0..operations.len()).any(|other| !placed[other] && must_precede(other)) {
            continue;
        }
        if let Some(after) = step(operations[next], state) {
            placed[next] = true;
            if place(operations, placed, after.as_deref()) {
                placed[next] = false;
                return true;
            }
            placed[next] = false;
        }
    }
    false
}

fn step(operation: &Operation, state: Option<&str>) -> Option<Option<String>> {
    let same = state.map(str::to_string);
    match &operation.action {
        Action::Get { value, .. } => {
            (operation.outcome == Outcome::Unknown || value.as_deref() == state).then_some(same)
        }
        Action::Put { value, .. } => Some(Some(value.clone())),
        Action::Append { value, .. } => Some(Some(state.unwrap_or("").to_string() + value)),
        Action::Delete { .. } => Some(None),
        Action::Cas { from, to, .. } => (from.as_deref() == state).then(|| Some(to.clone())),
        Action::CasRefused { from, found, .. } => {
            let refused = from.as_deref() != state && Some(found.as_str()) == state;
            (refused || operation.outcome == Outcome::Unknown).then_some(same)
        }
    }
}
