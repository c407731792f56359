//! Why a request was refused, as data. A `Status` carries a [`Failure`] beside the texts of Kubernetes, so that `ctl` can react to a cause
//! such as `TrialRequired` without parsing a sentence.
//!
//! These facts are not among the `causes` of the status, because `kubectl` shows each cause as an invalid field.

use crate::message::Message;
use crate::schema::{object, string_enum};

object! {
    /// Why a request was refused.
    pub struct Failure {
        /// What a client can act on.
        "cause" => cause: FailureCause,
        /// The message of the status, if it has commands or hints.
        "parts" => parts: Message,
        /// The reason alone, if the message begins with an object, a field or a line.
        "why" => why: Message,
        /// The field of the request that is wrong or unknown.
        "field" => field: String,
        /// The line of a rules file.
        "line" => line: Option<u64>,
        /// The invalid fields of an object, or the refused operations of a transaction.
        "invalidFields" => invalid_fields: Vec<InvalidField>,
    }

    /// One field, its value, and why the value is invalid.
    #[derive(Eq)]
    pub struct InvalidField {
        /// The JSON path, for example `spec.ingress[0].protocol`.
        "path" => path: String,
        /// The value: a string as it is, and another type as JSON.
        "value" => value: Option<String>,
        /// What is wrong, and what is allowed.
        "reason" => reason: Message,
        /// In a transaction, why the operation with this field was refused.
        "cause" => cause: FailureCause,
    }
}

string_enum! {
    /// The errors that a client treats differently from others with the same HTTP status.
    #[derive(Default)]
    pub enum FailureCause {
        /// The cluster has no quorum. All requests except local reads fail in the same way.
        NoQuorum,
        /// The PolicyTests for this write still run.
        PolicyTestsRunning,
        /// A block has the address of its author.
        LockOut,
        /// The command could cut clients off, or open a host by accident. The message says that nothing was changed.
        Unsafe,
        /// The node does not have the requested revision yet.
        ResourceVersionTooLarge,
        /// The cluster accepts this change only as a trial.
        TrialRequired,
        /// The change has too many objects or bytes for a trial.
        TooLargeForTrial,
        /// The role of the user does not allow this verb for the object.
        RoleLacksRight,
        /// Calico refuses this operation too, and the reason is its complete message.
        Unsupported,

        /// The object has a field that its kind lacks.
        UnknownField,
        /// The tier of a policy does not exist.
        MissingTier,
        /// The object has changed since the client read it.
        StaleVersion,
        /// Any other error, or a cause of a later version.
        #[default]
        #[serde(other)]
        Other,
    }
}
