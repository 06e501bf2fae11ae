//! A single entry point to all decoders of client input, for the fuzzer and for seeded tests. It is
//! not part of the supported API.

use crate::users::Permissions;
use crate::wire::command::{
    self, ChangePassword, ConsumerOffsetPath, CreateGroup, CreateOrDeletePartitions, CreateStream,
    CreateToken, CreateTopic, CreateUser, DeleteSegments, Flush, GroupPath, Login, PollMessages,
    SendMessages, StoreOffset, TopicPath, UpdatePermissions, UpdateStream, UpdateTopic, UpdateUser,
};
use crate::wire::frame::{FRAME_BYTES_MAX, HEADER_LEN, Request, frame_len};
use crate::wire::response;

/// Splits `bytes` into consecutive frames, and runs every command decoder on each body. Returns the
/// number of successful decodes.
///
/// # Panics
/// If a decoder accepts input that violates its invariants, which is a bug.
pub fn take_apart(mut bytes: &[u8]) -> usize {
    let mut found = 0;
    while let Some((header, rest)) = bytes.split_first_chunk::<HEADER_LEN>() {
        let Ok(len) = frame_len(header, FRAME_BYTES_MAX) else { break };
        if let Ok(request) = Request::decode(header) {
            assert_ne!(request.client_id, 0);
        }
        let body_len = (len - HEADER_LEN).min(rest.len());
        let (body, remainder) = rest.split_at(body_len);
        found += count_accepting_decoders(body);
        bytes = remainder;
    }
    // Trailing bytes that are not a valid frame may still decode as a command body, so try them
    // too.
    found + count_accepting_decoders(bytes)
}

fn count_accepting_decoders(body: &[u8]) -> usize {
    let catalog = [
        CreateStream::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        UpdateStream::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        CreateTopic::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        UpdateTopic::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        CreateGroup::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        TopicPath::decode(body).is_ok(),
        CreateOrDeletePartitions::decode(body).is_ok(),
        DeleteSegments::decode(body).is_ok(),
        GroupPath::decode(body).is_ok(),
        command::decode_stream_id(body).is_ok(),
    ];
    let others = [
        Login::decode(body)
            .is_ok_and(|it| assert_valid_name(it.sdk) && assert_valid_name(it.sdk_version)),
        ConsumerOffsetPath::decode(body).is_ok(),
        ConsumerOffsetPath::decode_delete_request(body).is_ok(),
        StoreOffset::decode(body).is_ok(),
        PollMessages::decode(body).is_ok(),
        Flush::decode(body).is_ok(),
        SendMessages::decode(body).is_ok_and(|it| {
            assert!(
                it.batch_byte_range.start >= 4 && it.batch_byte_range.end == body.len(),
                "{:?}",
                it.batch_byte_range
            );
            assert!(body.get(it.batch_byte_range).is_some());
            true
        }),
    ];
    let users = [
        CreateUser::decode(body)
            .is_ok_and(|it| assert_valid_name(it.name) && assert_round_trip(it.permissions)),
        UpdateUser::decode(body).is_ok_and(|it| it.name.is_none_or(assert_valid_name)),
        UpdatePermissions::decode(body).is_ok_and(|it| assert_round_trip(it.permissions)),
        ChangePassword::decode(body).is_ok(),
        CreateToken::decode(body).is_ok_and(|it| assert_valid_name(it.name)),
        crate::users::file::decode(body).is_ok(),
    ];
    catalog.into_iter().chain(others).chain(users).filter(|is_accepted| *is_accepted).count()
}

fn assert_round_trip(permissions: Option<Permissions>) -> bool {
    let mut body = vec![2, 1, b'u'];
    response::encode_permissions(&mut body, permissions.as_ref());
    assert_eq!(UpdatePermissions::decode(&body).map(|it| it.permissions), Ok(permissions));
    true
}

fn assert_valid_name(name: &str) -> bool {
    assert!((1..=255).contains(&name.len()));
    true
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    /// Returns random bytes, mostly small values like the kinds, flags and lengths in real
    /// commands.
    fn random_body(rng: &mut Rng) -> Vec<u8> {
        let len = rng.usize(..120);
        let byte = |rng: &mut Rng| match rng.u8(..4) {
            0 => rng.u8(..),
            1 => b'a',
            _ => rng.u8(..5),
        };
        (0..len).map(|_| byte(rng)).collect()
    }

    #[test]
    fn decoding_random_frames_never_panics() {
        let mut rng = Rng::with_seed(1);
        let mut found = 0;
        for _ in 0..100_000 {
            let body = random_body(&mut rng);
            let mut frame = [0; HEADER_LEN].to_vec();
            frame[48..52].copy_from_slice(&((HEADER_LEN + body.len()) as u32).to_le_bytes());
            for _ in 0..20 {
                frame[rng.usize(52..HEADER_LEN)] = rng.u8(..);
            }
            frame.extend(&body);
            if rng.u8(..8) == 0 {
                frame.truncate(rng.usize(..frame.len()));
            }
            found += take_apart(&frame);
        }
        assert!(found > 1000, "only {found} inputs decoded as commands");
    }

    /// Random bytes rarely form a permissions block, so this test mutates a valid block instead.
    #[test]
    fn decoding_mutated_user_commands_never_panics() {
        let stream =
            |id| [&[1, id, 0, 0, 0][..], &[1; 6], &[1, 7, 0, 0, 0], &[1; 4], &[0]].concat();
        let block = [&[1; 10][..], &stream(1), &stream(2), &[0]].concat();
        let permissions = [&[1, block.len() as u8, 0, 0, 0][..], &block].concat();
        let create = &b"\x03bob\x03abc\x01"[..];
        let update = &b"\x02\x03bob"[..];
        let mut rng = Rng::with_seed(2);
        let mut accepted = 0;
        for _ in 0..100_000 {
            let mut body = [if rng.bool() { create } else { update }, &permissions].concat();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..body.len());
                match rng.u8(..8) {
                    0 => drop(body.remove(at)),
                    1 => body.insert(at, rng.u8(..3)),
                    2 => body[at] = rng.u8(..),
                    _ => body[at] = rng.u8(..3),
                }
            }
            take_apart(&body);
            let is_accepted =
                CreateUser::decode(&body).is_ok() || UpdatePermissions::decode(&body).is_ok();
            accepted += usize::from(is_accepted);
        }
        assert!((10_000..90_000).contains(&accepted), "{accepted} were commands");
    }

    #[test]
    fn a_truncated_topic_path_is_rejected() {
        let path = [1, 4, 0, 0, 0, 0, 2, 1, b't'];
        for len in 0..path.len() {
            assert!(TopicPath::decode(&path[..len]).is_err(), "{len}");
        }
        assert!(TopicPath::decode(&path).is_ok());
    }
}
