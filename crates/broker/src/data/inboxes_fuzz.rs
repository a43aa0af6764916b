//! Fuzz target for the parser of inbox addresses. See docs/development/fuzzing.md.

use super::Address;
use quorate_fuzz::run;
use quorate_types::NodeId;

#[test]
fn fuzz_inbox_address() {
    run!(|source, stats| {
        let address = Address { node: NodeId::new(source.number()), inbox: [(); 16].map(|()| source.byte()) };
        assert_eq!(address.to_string().parse(), Ok(address));
        stats.count_valid();
        let mut bytes = address.to_string().into_bytes();
        source.damage(&mut bytes);
        let read = String::from_utf8_lossy(&bytes).parse::<Address>();
        stats.count_damaged(read.is_ok());
        if let Ok(read) = read {
            assert_eq!(read.to_string().parse(), Ok(read));
        }
    });
}
