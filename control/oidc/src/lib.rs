//! Verifies the ID tokens of OpenID Connect providers, Kubernetes' API server among them.
//!
//! | file | contents |
//! |---|---|
//! | `id_token` | decodes a token, and checks its signature and claims; no I/O |
//! | `provider` | the settings of a provider, and its keys |

mod id_token;
mod provider;

pub use id_token::Subject;
pub use provider::{Provider, Refusal, verify};
