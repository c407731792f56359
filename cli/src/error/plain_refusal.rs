//! A refusal of the API names an object in the words of Kubernetes. The author of a command has written no object, and needs only the reason.

use appliance_resources::Message;

use super::ClientError;

/// Replaces the object in a refusal by an introduction such as "Cannot block".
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
