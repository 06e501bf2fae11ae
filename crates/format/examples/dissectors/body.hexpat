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
