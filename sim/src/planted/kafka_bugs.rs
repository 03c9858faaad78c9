//! Planted bugs of streams and consumer groups.

use super::{BrokerBug, Bug, Injection};
use scenarios::Checker;

pub(super) static KAFKA_BUGS: [Bug; 8] = [
    Bug {
        name: "accept-sequence-again",
        description: "a repeated batch of an idempotent producer is written again",
        injected_how: "proxy of Kafka clients: the producer's numbers are removed from each batch",
        injection: Injection::Broker(BrokerBug::NoSequence),
        scenarios: &["short-streams"],
        checkers: &[Checker::RecordOrder],
        crash_mode: None,
    },
    Bug {
        name: "index-off-by-one",
        description: "the index of a segment leads one record too far",
        injected_how: "proxy of Kafka clients: one read in twenty begins at the next offset",
        injection: Injection::Broker(BrokerBug::ShiftedIndex),
        scenarios: &["short-streams"],
        checkers: &[Checker::BrokerAnswers],
        crash_mode: None,
    },
    Bug {
        name: "remove-active-segment",
        description: "retention also removes the segment that is written to",
        injected_how: "proxy of Kafka clients: a topic with a size limit gets an age limit of 1 ms",
        injection: Injection::Broker(BrokerBug::ActiveSegment),
        scenarios: &["streams-leader-crash", "streams-retention"],
        checkers: &[Checker::Retention],
        crash_mode: None,
    },
    Bug {
        name: "commit-offset-early",
        description: "a committed offset is acknowledged before it is durable",
        injected_how: "proxy of Kafka clients: refusals of committed offsets become acknowledgements",
        injection: Injection::Broker(BrokerBug::EarlyCommit),
        scenarios: &["short-streams"],
        checkers: &[Checker::GroupOffsets],
        crash_mode: None,
    },
    Bug {
        name: "endless-rebalance",
        description: "the coordinator begins a rebalance although no member has come or gone",
        injected_how: "proxy of Kafka clients: one heartbeat in twenty is answered with error 27",
        injection: Injection::Broker(BrokerBug::EndlessRebalance),
        scenarios: &["streams-rebalance"],
        checkers: &[Checker::GroupSettles],
        crash_mode: None,
    },
    Bug {
        name: "forget-group-members",
        description: "a new coordinator does not know the members of groups",
        injected_how: "proxy of Kafka clients: heartbeats get error 25 on a connection without a join",
        injection: Injection::Broker(BrokerBug::ForgottenMembers),
        scenarios: &["short-streams", "streams-leader-crash"],
        checkers: &[Checker::Rebalances],
        crash_mode: None,
    },
    Bug {
        name: "falling-leader-epoch",
        description: "a new leader of a partition begins a lower leader epoch",
        injected_how: "proxy of Kafka clients: the leader epochs in answers count down",
        injection: Injection::Broker(BrokerBug::FallingEpoch),
        scenarios: &["short-streams"],
        checkers: &[Checker::LeaderEpochs],
        crash_mode: None,
    },
    Bug {
        name: "read-past-stable-offset",
        description: "readers of committed records get those of open and aborted transactions",
        injected_how: "proxy of Kafka clients: the isolation level is removed from reads",
        injection: Injection::Broker(BrokerBug::NoIsolation),
        scenarios: &["short-streams"],
        checkers: &[Checker::Transactions],
        crash_mode: None,
    },
];
