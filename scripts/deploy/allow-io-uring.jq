# Adds io_uring to a container engine's seccomp profile, and keeps the rules for all other calls.
# Usage: jq -f allow-io-uring.jq default.json >seccomp.json
["io_uring_setup", "io_uring_enter", "io_uring_register"] as $calls
| if .defaultAction and .syscalls then . else error("not a seccomp profile; see docs/deployment.md") end
| .syscalls |= map(.names -= $calls | select(.names != [])) + [{names: $calls, action: "SCMP_ACT_ALLOW"}]
