//! Rewords the API's refusal of a command such as `block` for its user.
//!
//! A refusal begins with the object, in the words of Kubernetes. The user has written no object, and needs only the reason.

use appliance_resources::Message;

use super::ClientError;

/// Replaces the object at the start of a refusal by an introduction such as "Cannot block". An error about a line or a field stays as it
/// is.
pub(crate) fn of_command(introduction: &str, mut error: ClientError) -> ClientError {
    if let ClientError::Api(api) = &mut error
        && !api.why.is_empty()
        && api.line.is_none()
        && api.field.is_empty()
    {
        api.message = Message::from(format!("{introduction}: ")).then(&api.why);
    }
    error
}
