//! Loads whole blocks into workers. A worker decides how many it fetches at once, and drops the others if the call is
//! cancelled.

use crate::client::ClientInner;
use crate::error::Error;
use crate::read::dispatch::dispatch;
use crate::read::shard_requests::load_at_owner;
use crate::read::version::Version;
use citius_rpc::boxed;
use citius_wire::LoadReason;

/// The most blocks requested at once, even if the caller allows more. Further requests would only wait in the sockets.
pub(crate) const BLOCKS_IN_FLIGHT_MAX: usize = 1024;

/// Asks the workers that own these blocks to load them into memory, and waits until they have.
#[boxed]
pub(crate) async fn load_blocks(client: &ClientInner, version: &Version, indexes: Vec<u32>) -> Result<(), Error> {
    for part in indexes.chunks(BLOCKS_IN_FLIGHT_MAX) {
        let requests = part.iter().map(|&index| load_at_owner(index, LoadReason::Requested)).collect();
        dispatch(client, version, requests, client.transfer_deadline()).await?;
    }
    Ok(())
}
