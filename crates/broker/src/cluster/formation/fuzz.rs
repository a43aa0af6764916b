//! Fuzz target for the text form of the peer list. See docs/development/fuzzing.md.

use super::{format_peer_list, parse_peer_list};
use quorate_fuzz::run;

#[test]
fn fuzz_peer_list() {
    run!(|source, seen| {
        let mut texts: Vec<String> =
            (0..source.below(4)).map(|at| format!("{at}={}", source.text())).collect();
        assert_eq!(format_peer_list(&parse_peer_list(&texts)), texts);
        seen.count_valid();
        let mut bytes = texts.pop().unwrap_or_default().into_bytes();
        source.damage(&mut bytes);
        let list = parse_peer_list(&[String::from_utf8_lossy(&bytes).into_owned()]);
        seen.count_damaged(!list.is_empty());
        assert_eq!(parse_peer_list(&format_peer_list(&list)), list);
    });
}
