#pragma description Corelog and Apache Iggy segment (.log): batches back to back
#pragma endian little

// Made by scripts/dissectors.sh from the field tables of the crate corelog-format. Do not edit.

import std.mem;
import std.sys;

struct BatchHeader {
    u64 partition_id [[comment("stamped by the owner; producers send zero")]]; // 0
    u64 base_offset [[comment("stamped by the owner; producers send zero")]]; // 8
    u64 base_timestamp [[comment("microseconds, stamped by the owner; producers send zero")]]; // 16
    u64 origin_timestamp [[comment("microseconds, the earliest origin time among the messages")]]; // 24
    u64 batch_length [[comment("256 + the frames' bytes, at most 64 MiB")]]; // 32
    u64 batch_checksum [[comment("XXH3-64 of bytes 0..40, bytes 48..52 and each frame's first 8 bytes")]]; // 40
    u32 message_count [[comment("frames in the batch, at least 1")]]; // 48
    u8 reserved[204] [[comment("zero")]]; // 52
};

struct FrameHeader {
    u64 checksum [[comment("XXH3-64 of the frame from byte 8 to its end: header rest, payload, user headers")]]; // 0
    u128 id [[comment("chosen by the producer, 0 included")]]; // 8
    u32 offset_delta [[comment("offset = base_offset + offset_delta; the frame's index as produced")]]; // 24
    u32 timestamp_delta [[comment("microseconds; producer time = origin_timestamp + timestamp_delta")]]; // 28
    u32 user_headers_length [[comment("bytes of the user headers, after the payload")]]; // 32
    u32 payload_length [[comment("bytes of the payload, after this header")]]; // 36
    u64 reserved [[comment("zero")]]; // 40
};

enum Kind : u8 {
    Raw = 1,
    String = 2,
    Bool = 3,
    Int8 = 4,
    Int16 = 5,
    Int32 = 6,
    Int64 = 7,
    Int128 = 8,
    Uint8 = 9,
    Uint16 = 10,
    Uint32 = 11,
    Uint64 = 12,
    Uint128 = 13,
    Float32 = 14,
    Float64 = 15,
};

struct Typed {
    Kind kind;
    u32 length;
    if (kind == Kind::String) {
        char value[length];
    } else {
        u8 value[length];
    }
};

struct UserHeader {
    Typed key;
    Typed value;
};

struct Frame {
    FrameHeader header;
    u8 payload[header.payload_length];
    if (header.user_headers_length > 0) {
        u128 user_headers_end = $ + header.user_headers_length;
        UserHeader user_headers[while($ < user_headers_end)];
    }
};

struct Batch {
    BatchHeader header;
    Frame frames[header.message_count];
};

// An active segment is zero-filled after its last batch.
fn is_batch() {
    if ($ + 256 > std::mem::size()) {
        return false;
    }
    u64 length = std::mem::read_unsigned($ + 32, 8);
    return length >= 304 && length <= 67108864 && $ + length <= std::mem::size();
};

Batch batches[while(is_batch())] @ 0x00;
