//! The values that can be appended as a message.

use super::Message;

/// A [`Message`], or bytes that become the payload of one, such as a `&str`, a `String` or a `Vec<u8>`.
pub trait AsMessage {
    /// The message, which borrows from `self`.
    fn as_message(&self) -> Message<'_>;
}

impl AsMessage for Message<'_> {
    fn as_message(&self) -> Message<'_> {
        *self
    }
}

impl AsMessage for &Message<'_> {
    fn as_message(&self) -> Message<'_> {
        **self
    }
}

impl<T: AsRef<[u8]>> AsMessage for T {
    fn as_message(&self) -> Message<'_> {
        Message::new(self.as_ref())
    }
}
