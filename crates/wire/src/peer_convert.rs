//! Conversions of voters and refusals to and from the messages of the peer protocol.

use crate::peer::{ForwardError, Member};
use crate::status::parse_reason_or;
use quorate_types::{Incarnation, NodeId, Reason, Refusal, Voter};

/// Converts a voter to its protobuf form.
pub fn member(voter: Voter) -> Member {
    Member { node: voter.node.get(), incarnation: voter.incarnation.get() }
}

/// Converts a protobuf `Member` to a voter.
pub fn voter(member: &Member) -> Voter {
    Voter { node: NodeId::new(member.node), incarnation: Incarnation::new(member.incarnation) }
}

/// Builds `ForwardResponse.error`: the forwarded operation was not applied, or its outcome is unknown.
pub fn forward_error(refusal: &Refusal) -> ForwardError {
    ForwardError { reason: refusal.reason.code().to_owned(), message: refusal.message.clone() }
}

/// Converts `ForwardResponse.error` to a refusal. An unknown reason becomes `UNAVAILABLE`, because all forwarding
/// errors are retryable.
pub fn refusal_of_forward(error: &ForwardError) -> Refusal {
    Refusal::new(parse_reason_or(&error.reason, Reason::Unavailable), error.message.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_forward_errors_survive_the_round_trip() {
        let me = Voter { node: NodeId::new(3), incarnation: Incarnation::new(u64::MAX) };
        assert_eq!(voter(&member(me)), me);
        let refusal = Refusal::new(Reason::NotLeader, "group 1 is led by node 2");
        assert_eq!(refusal_of_forward(&forward_error(&refusal)), refusal);
        let newer = ForwardError { reason: "FROM_THE_FUTURE".into(), message: "x".into() };
        assert!(refusal_of_forward(&newer).is_retryable());
    }
}
