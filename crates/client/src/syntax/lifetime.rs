//! The conditions under which a queue is deleted automatically.

use super::format_duration_ms;
use quorate_wire::v1;

/// Describes each condition that deletes the queue, such as `when its last consumer leaves`. Empty if the
/// queue stays until a user deletes it.
pub fn format_lifetime(config: &v1::QueueConfig, owner: Option<&v1::QueueOwner>) -> Vec<String> {
    let mut conditions = Vec::new();

    if let Some(v1::QueueOwner { node, connection }) = owner {
        conditions.push(format!("when its owner, connection {connection} of node {node}, closes"));
    }
    if config.delete_when_unused {
        conditions.push("when its last consumer leaves".to_owned());
    }
    if let Some(ms) = config.expires_after_ms {
        conditions.push(format!("after {} without a consumer", format_duration_ms(ms)));
    }
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_that_is_set_is_described() {
        assert!(format_lifetime(&v1::QueueConfig::default(), None).is_empty());

        let config = v1::QueueConfig {
            delete_when_unused: true,
            expires_after_ms: Some(60_000),
            ..Default::default()
        };
        let owner = v1::QueueOwner { node: 2, connection: 7 };
        let expected = [
            "when its owner, connection 7 of node 2, closes",
            "when its last consumer leaves",
            "after 1m without a consumer",
        ];
        assert_eq!(format_lifetime(&config, Some(&owner)), expected);
    }
}
