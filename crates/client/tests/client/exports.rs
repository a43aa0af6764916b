//! A program that depends on `quorate-client` alone can name the types of other Quorate crates that appear in its API.
//!
//! The lint `unnameable_types` covers only the types that the client defines itself.

use quorate_client::{
    AddressError, Bytes, ChannelOptions, Client, ClientOptions, ConnectError, Entropy, GroupId, LogId,
    Message, Millis, NodeId, PeekedState, Receipt, TcpNet, v1,
};
use std::sync::Arc;

#[tokio::test]
async fn types_of_other_crates_are_exported() {
    let message = Message::new(Bytes::new()).deliver_at(Millis::new(7));
    assert_eq!(message.deliver_at.get(), 7);
    let receipt = Receipt::from(v1::Receipt::default());
    let _: (GroupId, LogId) = (receipt.group, receipt.log_id);
    let _ = |state: PeekedState| -> Option<NodeId> {
        if let PeekedState::Leased { node, .. } = state { node } else { None }
    };

    let options =
        ClientOptions { channel: ChannelOptions::client(), connect: Arc::new(TcpNet), ..Default::default() };
    let _: &Arc<dyn Entropy> = &options.entropy;
    let error = Client::new(&["no port"], options).err();
    assert!(matches!(error, Some(ConnectError::Address(AddressError { .. }))));
}
