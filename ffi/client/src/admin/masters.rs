//! Lists, checks, backs up and removes masters.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_rpc::{Address, Fault, boxed};
use citius_wire::{
    Batch, MasterHealth, MasterInfo, MastersOperation, MastersOutcome, Operation, Outcome, Serial, StateDigest, Target,
};

impl AsyncClient {
    /// All masters, as the leader sees them.
    ///
    /// # Errors
    /// `NotLeader` if there is no leader within [`Config::timeout`](crate::Config::timeout).
    pub async fn masters(&self) -> Result<Vec<MasterInfo>, Error> {
        self.change_masters(MastersOperation::List).await
    }

    /// Lists the masters like [`AsyncClient::masters`], and reports whether each keeps up with the log.
    ///
    /// # Errors
    /// As [`AsyncClient::masters`].
    pub async fn masters_health(&self) -> Result<Vec<MasterHealth>, Error> {
        match self.ask_leader(MastersOperation::Health).await? {
            MastersOutcome::Health(masters) => Ok(masters),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Takes a backup of the replicated state, and passes it to `write` piece by piece. The backup contains the secrets
    /// of mounts, and ends with a checksum. `id` identifies this backup, and should be chosen at random.
    ///
    /// # Errors
    /// `PermissionDenied` without the cluster's token; `Aborted` if the leader changes meanwhile; any error that
    /// `write` returns.
    pub async fn backup<E: From<Error>>(
        &self,
        id: u64,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut offset = 0;
        loop {
            match self.ask_leader(MastersOperation::Backup { id, offset }).await? {
                MastersOutcome::Backup { total_bytes, bytes } if !bytes.is_empty() => {
                    write(&bytes)?;
                    offset += bytes.len() as u64;
                    if offset >= total_bytes {
                        return Ok(());
                    }
                }
                _ => return Err(self.unexpected_outcome().into()),
            }
        }
    }

    /// Ends a restore or recovery, which lets workers and masters delete data that the restored state does not refer
    /// to.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token.
    pub async fn finish_recovery(&self) -> Result<(), Error> {
        self.change_masters(MastersOperation::FinishRecovery).await.map(drop)
    }

    /// Removes a master from the cluster, even if it is the leader or no longer runs. Returns the remaining masters.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `InvalidArgument` if the remaining masters could not elect a leader.
    pub async fn remove_master(&self, id: u64) -> Result<Vec<MasterInfo>, Error> {
        self.change_masters(MastersOperation::Remove { id }).await
    }

    /// Hashes the replicated state of one master. This takes about as long as a snapshot.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `Unavailable` if that master does not run.
    pub async fn state_digest(&self, address: &str) -> Result<StateDigest, Error> {
        match self.ask_master(address, MastersOperation::Digest).await? {
            Outcome::Masters(outcome) if let MastersOutcome::Digest(digest) = *outcome => Ok(digest),
            _ => Err(self.unexpected_outcome()),
        }
    }

    async fn change_masters(&self, operation: MastersOperation) -> Result<Vec<MasterInfo>, Error> {
        match self.ask_leader(operation).await? {
            MastersOutcome::List { masters, .. } => Ok(masters),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Asks one master, whether it leads or not.
    #[boxed]
    async fn ask_master(&self, address: &str, operation: MastersOperation) -> Result<Outcome, Error> {
        let batch = Batch { first: Serial(0), operations: vec![Operation::Masters(Box::new(operation))] };
        let call = async {
            let mut master =
                self.0.dialer.connect(&Address::Tcp(address.to_owned()), Target::Master, self.0.deadline()).await?;
            let result = self.0.deadline().limit(master.call(&batch)).await?.results.pop();
            Ok(result.ok_or(Fault::Unexpected("its reply to one operation holds no result"))??)
        };
        call.await.map_err(|fault| Error::from_fault(fault, address))
    }

    #[boxed]
    async fn ask_leader(&self, operation: MastersOperation) -> Result<MastersOutcome, Error> {
        match self.0.execute(Operation::Masters(Box::new(operation)), self.0.deadline()).await? {
            Outcome::Masters(outcome) => Ok(*outcome),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
